# The nodes that this node accepts as members. They are those
# in the roster and, until the log is replayed, those in the last roster that it saw.
#
# Rule 1: the roster decides. The remembered one (`peers.json`) counts only until this node has
#         caught up once.
# Rule 2: `peers.json` follows the roster. A background task writes it, only when it would change,
#         and never twice at once.
# Rule 3: no user certificate is accepted before this node has caught up. Until then the roster is
#         stale, and lacks later revocations.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

import msgspec

from idunno.base import tasks
from idunno.base.disk import Disk
from idunno.base.errors import CATCHING_UP, IdunnoError, Unavailable
from idunno.base.ids import NodeId
from idunno.coordinator.api import MemberAddress
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.node.directory.config import parse_address
from idunno.node.directory.identity import PEERS_FILE, KnownPeers, encode_peers
from idunno.wire.calls import Actor, Peer, Role
from idunno.wire.peers import Endpoint

log = logging.getLogger("idunno.node")


class MemberDirectory:
    def __init__(self, roster: Callable[[], Roster], remembered: KnownPeers, disk: Disk) -> None:
        self._roster, self._disk = roster, disk
        self._remembered = {member.node: member for member in remembered.members}
        self._by_fingerprint = {member.fingerprint: member.node for member in remembered.members}
        self._heard: dict[NodeId, tuple[int, str]] = {}  # (boot, address) as the member itself reports
        self._caught_up = False
        self._written = b""
        self._writing: asyncio.Task[None] | None = None

    @property
    def is_caught_up(self) -> bool:
        return self._caught_up

    def caught_up(self) -> None:
        """Note that the state machine has applied everything that was acknowledged before this
        start.

        From then on only the roster counts.
        """
        self._caught_up = True
        self._remembered, self._by_fingerprint = {}, {}

    def members(self) -> list[MemberAddress]:
        """All members, each with its current address as far as that is known.

        The roster's record of a member counts more than the remembered one.
        """
        found = {
            member.node: msgspec.structs.replace(member, address=self._address(member.node, -1, member.address))
            for member in self._remembered.values()
        }
        for record in self._roster().nodes():
            address = self._address(record.node, record.boot, record.address)
            found[record.node] = MemberAddress(record.node, record.name, address, record.fingerprint, record.voter)
        return list(found.values())

    def heard(self, node: NodeId, boot: int, address: str) -> None:
        """Note the address at which a member was started.

        The roster may not have it yet, because it cannot change while there is no leader.
        """
        if self.is_member(node):
            self._heard[node] = (boot, address)

    def forget(self, node: NodeId) -> None:
        """Forget a node that was removed."""
        self._heard.pop(node, None)

    def _address(self, node: NodeId, boot: int, address: str) -> str:
        """The current address of a member, for which the roster has `address` and `boot`."""
        heard, remembered = self._heard.get(node), self._remembered.get(node)
        # The member's own report wins even if the roster has the same boot number. The roster may
        # know that number only from a change of presence, and still have the address from before.
        if heard is not None and heard[0] >= boot:
            return heard[1]
        if remembered is not None and not self._caught_up:  # the state machine may be staler
            return remembered.address
        return address

    def meet(self, members: list[MemberAddress]) -> None:
        """Take the addresses that another member reported at startup (`--seed`).

        They are newer than the remembered ones.
        """
        for member in members:
            if member.node in self._remembered:
                self._remembered[member.node] = member

    def meet_newcomers(self, members: list[MemberAddress]) -> bool:
        """Accept the nodes that joined while this node was away, as another member names them.

        The leader may be one of them. Its log would name it, but this node does not listen to a
        node whose certificate it does not know. Returns whether there were any. They count only
        until this node has caught up.
        """
        new = [m for m in members if not self.is_member(m.node)]
        for member in new:
            self._remembered[member.node] = member
            self._by_fingerprint[member.fingerprint] = member.node
        return bool(new)

    @property
    def has_newcomers(self) -> bool:
        """Whether this node has caught up, and since then accepts a member that no log named."""
        return self._caught_up and bool(self._remembered)

    def name(self, node: NodeId) -> str:
        record = self._roster().find(node)
        if record is not None:
            return record.name
        return self._remembered[node].name if node in self._remembered else node

    def boot(self, node: NodeId) -> int:
        """The boot number of a node in the roster; 0 for another one."""
        record = self._roster().find(node)
        return record.boot if record is not None else 0

    def is_member(self, node: NodeId) -> bool:
        return self._roster().find(node) is not None or node in self._remembered

    def identify(self, fingerprint: bytes | None) -> Peer | None:
        """For rpc.Server: the peer that holds the certificate, or None if it is unknown.

        Raises Unavailable while this node cannot know that yet.
        """
        if fingerprint is None:
            return Peer(Actor("", Role.ANYONE))
        peer = self._roster().peer(fingerprint)
        if peer is None and fingerprint in self._by_fingerprint:
            node = self._by_fingerprint[fingerprint]
            peer = Peer(Actor(node, Role.NODE), node=node)
        if not self._caught_up and (peer is None or peer.node is None):
            raise Unavailable(CATCHING_UP)
        return peer

    def endpoint(self, node: NodeId) -> Endpoint | None:
        """For PeerPool: the address of a member, and the certificate that it must show."""
        record = self._roster().find(node)
        remembered = self._remembered.get(node)
        if remembered is not None and (record is None or not self._caught_up):
            boot = record.boot if record is not None else -1
            host, port = parse_address(self._address(node, boot, remembered.address))
            return Endpoint(host, port, remembered.fingerprint)
        if record is None:
            return None
        host, port = parse_address(self._address(node, record.boot, record.address))
        return Endpoint(host, port, record.fingerprint)

    # -- peers.json --------------------------------------------------------------------------------

    def remember(self) -> None:
        """Write a changed roster to `peers.json`, unless the state machine may be older than it."""
        if self._caught_up and self._writing is None:
            self._writing = tasks.begin(self._write(), "peers.json")

    async def _write(self) -> None:
        try:
            while (data := encode_peers(KnownPeers(self.members()))) != self._written:
                await self._disk.replace(PEERS_FILE, data)
                self._written = data
        except IdunnoError as error:
            log.warning("could not save the roster", extra={"error": str(error)})
        finally:
            self._writing = None

    async def close(self) -> None:
        if self._writing is not None:
            await self._writing
