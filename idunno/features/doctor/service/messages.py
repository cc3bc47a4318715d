"""The calls between nodes that make up a check."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.features.doctor.core.findings import Facts
from idunno.gateway.control.messages import Invitation
from idunno.network.trials import Trial
from idunno.wire.calls import Method, Role

NONCE_BYTES: Final = 16


class Step(msgspec.Struct, frozen=True):
    nonce: bytes
    targets: list[NodeId] = []


class Listening(msgspec.Struct, frozen=True):
    now_ms: int


class Tried(msgspec.Struct, frozen=True):
    tcp: dict[NodeId, tuple[str, str]]  # the address, and why it fails


class Examined(msgspec.Struct, frozen=True):
    facts: Facts
    heard: list[NodeId]
    gateway: Invitation = Invitation()  # empty if it does not respond


class TryGateways(msgspec.Struct, frozen=True):
    invitations: dict[NodeId, Invitation]


class TriedGateways(msgspec.Struct, frozen=True):
    errors: dict[NodeId, str]  # "" for a gateway that was reached


class Targets(msgspec.Struct, frozen=True):
    nodes: list[NodeId]


class Trials(msgspec.Struct, frozen=True):
    trials: dict[NodeId, Trial]  # without the nodes that accept no connection


class Mtus(msgspec.Struct, frozen=True):
    mtus: dict[NodeId, int]


LISTEN: Final = Method("check.listen", Step, Listening, Role.NODE)
TRY_LINKS: Final = Method("check.links", Step, Tried, Role.NODE)
EXAMINE: Final = Method("check.machine", Step, Examined, Role.NODE)
TRY_GATEWAYS: Final = Method("check.gateways", TryGateways, TriedGateways, Role.NODE)
TRY_PACKETS: Final = Method("check.packets", Targets, Trials, Role.NODE)
FIND_MTUS: Final = Method("check.mtus", Targets, Mtus, Role.NODE)
