# Counts what this node answers, and keeps a day of the whole
# cluster's traffic.
#
# Rule 1: this is all that the dashboard costs while no page is open: a look at the gateway's counts
#         each minute, one small file if they have changed, and for each step one question to each
#         node.
# Rule 2: the others' part of a step is kept, so it outlives them. A node that was away at the end
#         of a step is asked when it is back.
from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from idunno.base.disk import Disk
from idunno.base.errors import IdunnoError, Incompatible, NotFound, NotReady
from idunno.base.ids import Index, NodeId
from idunno.coordinator.api import Member
from idunno.coordinator.state_machine.schema.effects import Effect, TaskCompleted
from idunno.features.dashboard.core.traffic import Day, Traffic, together
from idunno.gateway.inference.core.stats import Counts
from idunno.wire.calls import Call, Method, Peers, Registrar, Role

log = logging.getLogger("idunno.node")

FILE: Final = "history.json"
FILE_BYTES_MAX: Final = 1024 * 1024
LOOK_S: Final = 60
WINDOW_S: Final = 10.0
"""Of the present rates, as those of `idunno rates`."""
ANSWER_S: Final = 2.0


class Step(msgspec.Struct, frozen=True):
    step: int


STEP: Final = Method("node.traffic", Step, Traffic, Role.NODE)


class History:
    """`counts`: those of this node's gateway. `now_s`: seconds since 1970."""

    def __init__(
        self,
        me: NodeId,
        disk: Disk,
        peers: Peers,
        server: Registrar,
        *,
        counts: Callable[[], Awaitable[list[Counts]]],
        members: Callable[[], list[Member]],
        now_s: Callable[[], float],
    ) -> None:
        self._me, self._disk, self._peers = me, disk, peers
        self._counts, self._members, self._now_s = counts, members, now_s
        self.day = Day()
        self.queries = 0
        """Of jobs, that this node has answered since its start."""
        self.waiting: dict[str, int] = {}
        """Requests by model, at the last look."""
        self._began_s, self._counted_queries = now_s(), 0
        self._looks: deque[tuple[float, dict[str, Traffic]]] = deque([(self._began_s, {})], maxlen=64)
        self._is_read = self._has_news = False
        server.register(STEP, self._step)

    def follow(self, index: Index, effect: Effect) -> None:
        # After a start, the log is applied again with its old tasks.
        if isinstance(effect, TaskCompleted) and effect.node == self._me and effect.at_ms >= self._began_s * 1000:
            self.queries += effect.queries

    async def look(self) -> dict[str, Traffic]:
        """Count what is new. Returns the requests of each model that had some in about the last
        WINDOW_S."""
        counts = await self._counts()
        now_s, (last_s, last) = self._now_s(), self._looks[-1]
        # Without counts the gateway may only be late, and what it has told must not count again.
        totals = (
            {one.model: _total(one) for one in counts if one.figures.answered or one.figures.failures}
            if counts
            else last
        )
        self.waiting = {one.model: one.waiting for one in counts if one.waiting}
        seconds = min(max(0.0, now_s - last_s), 2.0 * LOOK_S)  # the clock may have been set
        new = Traffic(seconds, queries=self.queries - self._counted_queries)
        new = together([new, *_since(last, totals, seconds).values()])
        self.day.add(new, now_s)
        self._has_news = self._has_news or bool(new.requests or new.queries)
        self._counted_queries = self.queries
        self._looks.append((now_s, totals))
        while len(self._looks) > 2 and not now_s - WINDOW_S <= self._looks[0][0] <= now_s:
            self._looks.popleft()
        first_s, first = self._looks[0]
        return _since(first, totals, max(1.0, now_s - first_s))

    async def run(self) -> None:
        """Until it is cancelled."""
        await self._read()
        while True:
            await asyncio.sleep(LOOK_S - self._now_s() % LOOK_S)
            await self.look()
            await self._collect()
            if self._has_news:
                await self.save()

    async def _collect(self) -> None:
        others = [one for one in self._members() if one.id != self._me]
        for step, owing in self.day.due([one.id for one in others], self._now_s()).items():
            asked = [one.id for one in others if one.state == "active" and one.id in owing]
            if asked or step not in self.day.others:
                parts = zip(asked, await asyncio.gather(*(self._ask(node, step) for node in asked)), strict=True)
                self.day.told(step, {node: part for node, part in parts if part is not None})
                self._has_news = True

    async def save(self) -> None:
        self._has_news = False
        try:
            if self._is_read:
                await self._disk.replace(FILE, msgspec.json.encode(self.day))
        except IdunnoError as error:
            log.warning("history not saved", extra={"error": str(error)})

    async def _read(self) -> None:
        try:
            self.day = msgspec.json.decode(await self._disk.read_all(FILE, bytes_max=FILE_BYTES_MAX), type=Day)
        except NotFound:
            pass
        except (IdunnoError, msgspec.DecodeError) as error:
            log.warning("history cannot be read, and begins anew", extra={"error": str(error)})
        self._is_read = True

    async def _ask(self, node: NodeId, step: int) -> Traffic | None:
        """None: it is to be asked again."""
        try:
            return await self._peers.to(node).call(STEP, Step(step), timeout_s=ANSWER_S)
        except Incompatible:  # an earlier release keeps no history
            return Traffic()
        except IdunnoError:
            return None

    async def _step(self, call: Call[Step]) -> Traffic:
        if not self._is_read:
            raise NotReady("this node has just started, and has not read its history yet")
        if self._now_s() - self._looks[-1][0] > LOOK_S / 2:  # its own look is about to come
            await self.look()
        return self.day.own.get(call.request.step, Traffic())


def _total(counts: Counts) -> Traffic:
    return Traffic(0.0, counts.figures.failed, 0, tuple(counts.figures.classes), counts.figures.rows)


def _since(then: dict[str, Traffic], now: dict[str, Traffic], seconds: float) -> dict[str, Traffic]:
    changed = {model: total for model, total in now.items() if total != then.get(model)}
    return {model: total.since(then.get(model, Traffic()), seconds) for model, total in changed.items()}
