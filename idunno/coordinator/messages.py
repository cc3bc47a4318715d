# Calls between nodes, and between a node and the coordinator's leader. api.py has those of clients.
from __future__ import annotations

from typing import Any, Final

import msgspec

from idunno.coordinator.api import MemberAddress
from idunno.network.trials import Trial
from idunno.wire.calls import Empty, Method, Role

# -- node to leader --------------------------------------------------------------------------------


class Propose(msgspec.Struct, frozen=True):
    """A command (coordinator/state_machine/schema/commands.py, in MessagePack) on behalf of the
    call's actor,
    with the id of its request."""

    command: bytes
    request: str = ""


class Proposed(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result of apply, and the number of nodes on which the entry was synced when this response
    left."""

    index: int
    copies: int
    # Plain MessagePack; the caller converts it to the result type of its command.
    result: Any = None


class ReadIndex(msgspec.Struct, frozen=True):
    """Ask the leader for an index that is safe to read at (Raft thesis, 6.4)."""


class ReadIndexResponse(msgspec.Struct, frozen=True):
    index: int
    term: int


PROPOSE: Final = Method("coordinator.propose", Propose, Proposed, Role.READER, also_changes=True, known_by="request")
READ_INDEX: Final = Method("coordinator.read-index", ReadIndex, ReadIndexResponse, Role.READER)

# -- joining ---------------------------------------------------------------------------------------


class KnownMembers(msgspec.Struct, frozen=True):
    """The members as the responding node knows them, with the fingerprints of their
    certificates."""

    members: list[MemberAddress]


class CheckAddress(msgspec.Struct, frozen=True):
    """Ask the other node to call back to the address that a newcomer will advertise. The newcomer
    listens there for the nonce now, over TCP and UDP."""

    token: str
    address: str
    nonce: bytes
    tries_packets: bool = False  # whether to test full-size packets too


class CheckAddressResponse(msgspec.Struct, frozen=True):
    """Why the address could not be reached; "" when it could."""

    tcp: str
    udp: str
    trial: Trial | None = None  # of the way to the newcomer


CHECK_ADDRESS: Final = Method("join.check-address", CheckAddress, CheckAddressResponse, Role.ANYONE)

# -- voting and leaving ----------------------------------------------------------------------------


class CaKey(msgspec.Struct, frozen=True):
    """The CA's private key (PEM), from the leader to a node that is to vote."""

    key_pem: bytes


CA_KEY: Final = Method("coordinator.ca-key", CaKey, Empty, Role.NODE)
LEFT: Final = Method("node.left", Empty, Empty, Role.NODE)
"""The leader's last message to a node that is out of the roster."""

# -- looking ---------------------------------------------------------------------------------------


class Knows(msgspec.Struct, frozen=True):
    """What a node's own release is and knows."""

    software: str
    supports: int  # the newest state machine version it knows
    problem: str = ""  # why it takes no part in the consensus


KNOWS: Final = Method("node.knows", Empty, Knows, Role.NODE)
KNOWN_MEMBERS: Final = Method("cluster.known-members", Empty, KnownMembers, Role.NODE)
