# Counts what this node serves, and keeps one day of the cluster's traffic.
#
# Rule 1: this is the dashboard's only cost while no page is open: one poll of the gateway's counts
#         in 10 s, one small file per minute if they changed, and the others' reports per step.
# Rule 2: other nodes' counts are stored, so they outlive those nodes. A node that was down at the
#         end of a step is asked when it returns.
from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError, NotFound, NotReady
from idunno.base.ids import Index
from idunno.coordinator.api import Member, active
from idunno.coordinator.state_machine.schema.effects import Effect, ModelChanged, TaskCompleted
from idunno.features.dashboard.core.model_traffic import ModelTraffic
from idunno.features.dashboard.core.traffic import FINE_STEP_S, FINE_STEPS, STEP_S, STEPS, Day, Traffic, together
from idunno.features.dashboard.service.step_reports import STEP, Step, StepReports
from idunno.gateway.inference.core.route_table import RouteStats
from idunno.gateway.inference.core.stats import Counts
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call

log = logging.getLogger("idunno.node")

FILE: Final = "history.json"
FILE_BYTES_MAX: Final = 1024 * 1024
MINUTE_S: Final = 60
WINDOW_S: Final = 10.0
"""The window of current rates, as in `idunno rates`."""


class History:
    """The traffic of the last day. `counts`: those of this node's gateway."""

    def __init__(
        self, node: NodeContext, *, counts: Callable[[], Awaitable[list[Counts]]], members: Callable[[], list[Member]]
    ) -> None:
        self._node = node
        self._counts, self._members = counts, members
        self._reports = StepReports(node)
        self.day = Day()
        self.recent_by_model = ModelTraffic(FINE_STEP_S, FINE_STEPS)
        self.day_by_model = ModelTraffic(STEP_S, STEPS)
        self.routes: dict[str, list[RouteStats]] = {}
        """Of each web app, at the last poll."""
        self.queries = 0
        """The job rows that this node has processed since it started."""
        self.waiting: dict[str, int] = {}
        """Requests by model, at the last poll."""
        self._began_s, self._counted_queries = node.now_s(), 0
        self._polls: deque[tuple[float, dict[str, Traffic]]] = deque([(self._began_s, {})], maxlen=64)
        self._minute: deque[dict[str, Traffic]] = deque([{}], maxlen=MINUTE_S // FINE_STEP_S + 1)
        """The totals at the end of each fine step of the last minute."""
        self._is_read = self._is_dirty = False
        node.server.register(STEP, self._step)

    def follow(self, index: Index, effect: Effect) -> None:
        # After a start, the log is applied again with its old tasks.
        if isinstance(effect, TaskCompleted) and effect.node == self._node.id and effect.at_ms >= self._began_s * 1000:
            self.queries += effect.queries
        elif isinstance(effect, ModelChanged) and self._node.machine.registry.find(effect.model) is None:
            self.recent_by_model.forget(effect.model)
            self.day_by_model.forget(effect.model)

    async def poll_if_older(self, seconds: float) -> None:
        if self._node.now_s() - self._polls[-1][0] > seconds:
            await self.poll()

    async def poll(self) -> dict[str, Traffic]:
        """Count what is new. Returns the requests of each model that had some in about the last
        WINDOW_S."""
        counts = await self._counts()
        now_s, (last_s, last) = self._node.now_s(), self._polls[-1]
        # Without counts the gateway may only be late, and what it has reported must not count
        # again.
        totals = (
            {one.model: _total(one) for one in counts if one.stats.answered or one.stats.failures} if counts else last
        )
        self.waiting = {one.model: one.waiting for one in counts if one.waiting}
        self.routes = {one.model: one.routes for one in counts if one.routes}
        seconds = min(max(0.0, now_s - last_s), 2.0 * MINUTE_S)  # the clock may have been set
        new = Traffic(seconds, queries=self.queries - self._counted_queries)
        by_model = _since(last, totals, seconds)
        self.recent_by_model.add(by_model, seconds, now_s)
        self.day_by_model.add(by_model, seconds, now_s)
        new = together([new, *by_model.values()])
        self.day.add(new, now_s)
        self._is_dirty = self._is_dirty or bool(new.requests or new.queries)
        self._counted_queries = self.queries
        self._polls.append((now_s, totals))
        while len(self._polls) > 2 and not now_s - WINDOW_S <= self._polls[1][0] <= now_s:
            self._polls.popleft()
        first_s, first = self._polls[0]
        return _since(first, totals, max(1.0, now_s - first_s))

    def last_minute(self) -> dict[str, Traffic]:
        """The requests of each model that had some in about the minute before the last poll."""
        return _since(self._minute[0], self._polls[-1][1], MINUTE_S)

    async def run(self) -> None:
        """Until it is cancelled."""
        await self._read()
        minute = self._node.now_s() // MINUTE_S
        while True:
            await asyncio.sleep(FINE_STEP_S - self._node.now_s() % FINE_STEP_S + 0.005)  # a timer may fire early
            await self.poll()
            self._minute.append(self._polls[-1][1])
            if minute != self._node.now_s() // MINUTE_S:
                minute = self._node.now_s() // MINUTE_S
                await self._collect()
                if self._is_dirty:
                    await self.save()

    async def _collect(self) -> None:
        others = [one for one in self._members() if one.id != self._node.id]
        for step, owing in self.day.due([one.id for one in others], self._node.now_s()).items():
            asked = [node for node in active(others) if node in owing]
            if asked or step not in self.day.others:
                parts = await self._reports.fetch(step, asked, len(others))
                self.day.reported(step, parts)  # silent nodes still owe it
                self._is_dirty = True

    async def save(self) -> None:
        self._is_dirty = False
        try:
            if self._is_read:
                await self._node.disk.replace(FILE, msgspec.json.encode(self.day))
        except IdunnoError as error:
            log.warning("history not saved", extra={"error": str(error)})

    async def _read(self) -> None:
        try:
            self.day = msgspec.json.decode(await self._node.disk.read_all(FILE, bytes_max=FILE_BYTES_MAX), type=Day)
        except NotFound:
            pass
        except (IdunnoError, msgspec.DecodeError) as error:
            log.warning("history cannot be read, and is reset", extra={"error": str(error)})
        self._is_read = True

    async def _step(self, call: Call[Step]) -> Traffic:
        if not self._is_read:
            raise NotReady("this node has just started, and has not read its history yet")
        await self.poll_if_older(FINE_STEP_S / 2)  # its own poll is almost due
        return self.day.own.get(call.request.step, Traffic())


def _total(counts: Counts) -> Traffic:
    stats = counts.stats
    return Traffic(0.0, stats.failed, 0, tuple(stats.classes), stats.rows, stats.failed - stats.faults)


def _since(then: dict[str, Traffic], now: dict[str, Traffic], seconds: float) -> dict[str, Traffic]:
    changed = {model: total for model, total in now.items() if total != then.get(model)}
    return {model: total.since(then.get(model, Traffic()), seconds) for model, total in changed.items()}
