"""What a node has found out for all its volumes: whether it can mount, and how far others are."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import in_thread
from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.sandbox.secondary import probe
from idunno.wire.calls import Empty, Peers
from idunno.worker.secondaries.api import ECHO
from idunno.worker.secondaries.choosing import ROUND_TRIP_MAX_S

ECHOES_MAX: Final = 40
MEASURE_S: Final = 1.5
"""A busy CPU delays most echoes, but hardly each. So only the fastest counts."""
TRUST_S: Final = 3_600.0
"""How long a node counts as near."""
SILENCE_S: Final = 10.0
"""How long a node that has not responded is left alone."""
RECHECK_S: Final = 60.0
"""How long an obstacle counts, which somebody may be removing."""


class Surroundings:
    """`directory`: the node's. `leader` returns the cluster's, as far as it is known."""

    def __init__(self, peers: Peers, directory: str, leader: Callable[[], NodeId | None]) -> None:
        self.peers, self.directory, self.leader = peers, directory, leader
        self._now_s = asyncio.get_running_loop().time
        self._probing = asyncio.Lock()
        self._probed: dict[bool, tuple[str, float]] = {}  # each result, and until when it counts
        self._measured: dict[NodeId, tuple[float, float]] = {}  # likewise

    async def why_no_mount(self, *, in_container: bool) -> str:
        async with self._probing:
            why, until_s = self._probed.get(in_container, ("", -math.inf))
            if self._now_s() > until_s:
                why = await in_thread(partial(probe.why_not, self.directory, in_container=in_container))
                self._probed[in_container] = why, self._now_s() + RECHECK_S if why else math.inf
            return why

    def round_trip_s(self, node: NodeId) -> float:
        """0: it is not known, or no longer."""
        round_trip_s, until_s = self._measured.get(node, (0.0, -math.inf))
        return round_trip_s if self._now_s() < until_s else 0.0

    async def measure(self, node: NodeRecord) -> float:
        """As `round_trip_s`, after an attempt to learn it."""
        if self._now_s() >= self._measured.get(node.node, (0.0, -math.inf))[1]:
            fastest_s = await self._fastest_echo_s(node.node)
            valid_s = SILENCE_S if not fastest_s else TRUST_S if fastest_s <= ROUND_TRIP_MAX_S else RECHECK_S
            self._measured[node.node] = fastest_s, self._now_s() + valid_s
        return self.round_trip_s(node.node)

    async def _fastest_echo_s(self, node: NodeId) -> float:
        """0: it does not respond."""
        times: list[float] = []
        end_s = self._now_s() + MEASURE_S
        while len(times) < ECHOES_MAX and min(times, default=math.inf) > ROUND_TRIP_MAX_S and self._now_s() < end_s:
            began_s = time.perf_counter()
            try:
                await self.peers.to(node).call(ECHO, Empty(), timeout_s=MEASURE_S)
            except IdunnoError:
                return 0.0
            times.append(time.perf_counter() - began_s)
        return min(times)
