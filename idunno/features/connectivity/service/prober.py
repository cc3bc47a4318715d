"""Finds the peers to which this node's link carries no data (decision 117)."""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import abandon, is_set_within, until_beat_s
from idunno.features.connectivity.api import PROBE_BYTES, PROBE_LINK, Probe
from idunno.features.connectivity.core import WITNESSES
from idunno.membership.core.messages import MemberView
from idunno.wire.peers import PeerPool

log = logging.getLogger("idunno.node")

ROUND_S: Final = 10.0
QUICK_S: Final = 2.0
"""A probe that takes longer is repeated with more time."""
PATIENT_S: Final = 8.0
"""It is longer where the kernel's MTU probing is on, which cures a link."""
ATTEMPTS: Final = 6
"""Within that time, before a link counts as broken. Beside a transfer that fills a slow link, a
new connection may lose packets for seconds."""
PEERS_MAX: Final = 8
"""The most doubtful peers, and the most broken links, that a node keeps."""


class Prober:
    """The probes of one node. `changed` is called when `broken` has changed."""

    def __init__(
        self,
        me: NodeId,
        members: Callable[[], list[MemberView]],
        peers: PeerPool,
        changed: Callable[[], None],
        slowdown: int,
    ) -> None:
        self.broken: list[NodeId] = []
        self._me, self._members, self._peers, self._changed, self._slowdown = me, members, peers, changed, slowdown
        self._doubted: list[NodeId] = []
        self._has_doubts = asyncio.Event()

    def doubt(self, node: NodeId) -> None:
        """Probe this peer now, because a transfer has stalled."""
        if node not in (*self._doubted, *self.broken) and len(self._doubted) < PEERS_MAX:
            self._doubted.append(node)
            self._has_doubts.set()

    async def run(self) -> None:
        for number in itertools.count():
            await is_set_within(self._has_doubts, until_beat_s(self._slowdown * ROUND_S))
            self._has_doubts.clear()
            doubted, self._doubted = self._doubted, []
            if ring := self._ring():
                # The successor finds a bad node within a round. The other one finds a bad pair.
                await self._check(ring, {*doubted, ring[0].node, ring[number % len(ring)].node})
            else:
                self._set_broken([])

    def _ring(self) -> list[MemberView]:
        """The other live members, beginning with this node's successor."""
        others = (one for one in self._members() if one.is_alive and one.node != self._me)
        return sorted(others, key=lambda one: (one.node < self._me, one.node))

    async def _check(self, ring: list[MemberView], chosen: set[NodeId]) -> None:
        known = [one.node for one in ring if one.node in self.broken]
        others = [one.node for one in ring if one.node not in self.broken]
        late = await self._failing([node for node in others if node in chosen], QUICK_S, attempts=1)
        witnesses = [node for node in others if node not in late][:WITNESSES] if late else []
        patient_s = PATIENT_S + self._peers.mtu_probing_s()
        recently_s = asyncio.get_running_loop().time() + self._slowdown * patient_s / 2
        still_broken, failing = await asyncio.gather(
            self._failing(known, patient_s, attempts=1), self._failing([*late, *witnesses], patient_s, ATTEMPTS)
        )
        # A member that was suspected meanwhile may have been frozen, or cut off altogether.
        heard = {node for node, _, _ in _active(ring) & _active(self._ring())} if failing else set()
        new = [node for node in failing if node in heard and self._peers.bulk_moved_s(node) < recently_s]
        self._set_broken([*still_broken, *new][:PEERS_MAX])

    async def _failing(self, nodes: list[NodeId], limit_s: float, attempts: int) -> list[NodeId]:
        passed = await asyncio.gather(*(self._passes(node, self._slowdown * limit_s, attempts) for node in nodes))
        return [node for node, has_passed in zip(nodes, passed, strict=True) if not has_passed]

    async def _passes(self, node: NodeId, limit_s: float, attempts: int) -> bool:
        """Whether a probe ends in time. While none has, more are begun beside it."""
        probes: list[asyncio.Task[None]] = []
        try:
            for _ in range(attempts):
                probes.append(asyncio.create_task(self._probe(node, 2 * limit_s), name=f"probe of {node}"))
                done, _ = await asyncio.wait(probes, timeout=limit_s / attempts, return_when=asyncio.FIRST_COMPLETED)
                if done:
                    done.pop().result()
                    return True
            return False
        finally:
            await abandon(*probes)

    async def _probe(self, node: NodeId, timeout_s: float) -> None:
        try:
            async with self._peers.separate(node, timeout_s) as caller:
                await caller.call(PROBE_LINK, Probe(PROBE_BYTES), timeout_s=timeout_s, body=bytes(PROBE_BYTES))
        except IdunnoError as error:  # a refusal has come through the link too
            log.debug("probe refused", extra={"node_id": node, "error": str(error)})

    def _set_broken(self, broken: list[NodeId]) -> None:
        changed, self.broken = set(broken) ^ set(self.broken), broken
        for node in sorted(changed):
            if node in broken:
                log.warning("link carries no data", extra={"node_id": node})
            else:
                log.info("link is no longer broken", extra={"node_id": node})
            self._peers.reset(node)
        if changed:
            self._changed()


def _active(members: list[MemberView]) -> set[tuple[NodeId, int, int]]:
    """The active members, each with the numbers that a restart or a suspicion raises."""
    return {(one.node, one.boot, one.incarnation) for one in members if one.state == "active"}
