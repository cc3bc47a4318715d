# Adds the rows of requests to each model's count and times.
#
# Rule 1: They go into the log once a window, in one command, because a cluster may serve requests
#         all day. Until then they are added to what the log says.
# Rule 2: A command is not repeated, so nothing counts twice. A scheduler that is lost takes at most
#         a window's counts with it.
from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

from idunno.base.latency import Timing, TimingTotal, merge
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine.schema.commands import CountQueries
from idunno.scheduler.core.common.messages import Demand
from idunno.scheduler.core.common.rates import WINDOW_MS
from idunno.scheduler.leader.proposals import Proposals

MODELS_MAX: Final = 50
"""The most models in one command: each one's times take up to 5 KB."""


class RequestCounts:
    def __init__(self, cluster: Cluster, proposals: Proposals) -> None:
        self._cluster, self._proposals = cluster, proposals
        self._unwritten: dict[str, TimingTotal] = {}
        self._due_ms = 0

    def record(self, demands: Iterable[Demand]) -> None:
        for one in demands:
            is_known = self._cluster.machine.registry.find(one.model) is not None
            for each_us, rows in (*one.computed, *one.calls) if is_known else ():
                self._unwritten.setdefault(one.model, TimingTotal()).measure(each_us, rows)

    def drop_model(self, model: str) -> None:
        self._unwritten.pop(model, None)

    def queries_done(self, model: str) -> int:
        """The rows computed for jobs and online requests together."""
        more = self._unwritten.get(model)
        return self._cluster.machine.registry.rows_done(model) + (more.count if more is not None else 0)

    def timing(self, model: str) -> Timing:
        """The times per row of jobs and online requests together."""
        written, more = self._cluster.machine.registry.timing(model), self._unwritten.get(model)
        return written if more is None else merge(written, more.record())

    def tick(self, now_ms: int) -> None:
        if self._unwritten and now_ms >= self._due_ms:
            if len(self._unwritten) <= MODELS_MAX:
                self._due_ms = now_ms + WINDOW_MS
            self._proposals.begin(("count",), self._write())

    async def _write(self) -> bool:
        models = list(islice(self._unwritten, MODELS_MAX))
        await self._proposals.write(CountQueries(tuple((one, self._unwritten.pop(one).record()) for one in models)))
        return True
