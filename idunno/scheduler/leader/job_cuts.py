# Repartitions the rest of a running job when its tasks take far more or
# less time than they should (docs/internals/decisions/0019-running-jobs-are-repartitioned.md).
#
# Rule 1: The median of the last tasks decides, so one slow worker or one odd task changes nothing.
# Rule 2: Each cut waits for twice as many results as the one before.
# Rule 3: Tasks that workers have are left as they are. If one is voided all the same, because it
#         was handed out while the cut was written, only some work is lost.
from __future__ import annotations

from collections import deque
from statistics import median_low
from typing import Final

import msgspec

from idunno.base.latency import Timing
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine.schema.commands import CutJob
from idunno.coordinator.state_machine.schema.records import JobRecord
from idunno.models import plans
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.task_size import Cost, best_queries, is_far_off, least_queries, task_queries
from idunno.scheduler.leader.proposals import Proposals

RESULTS_MIN: Final = 3
RESULTS_KEPT: Final = 9


class _Results(msgspec.Struct):
    """The task timings since a job was last repartitioned."""

    cuts: int
    count: int = 0
    costs: deque[Cost] = msgspec.field(default_factory=lambda: deque(maxlen=RESULTS_KEPT))


class JobCuts:
    def __init__(self, cluster: Cluster, dispatch: Dispatch, proposals: Proposals) -> None:
        self._cluster, self._dispatch, self._proposals = cluster, dispatch, proposals
        self._results: dict[str, _Results] = {}

    def record_timing(self, job: str, task: int, timing: Timing) -> None:
        record = self._cluster.machine.ledger.find(job)
        if record is None or not timing.count or not self._may_be_cut(record):
            return
        cut = self._cluster.machine.ledger.last_cut(job)
        if task < cut.task:
            return
        results = self._results.get(job)
        if results is None or results.cuts != len(record.cuts):
            results = self._results[job] = _Results(len(record.cuts))
        results.count += 1
        results.costs.append(Cost.of_task(timing.count, timing.sum_us, record.call_us))
        if results.count >= RESULTS_MIN << results.cuts:
            cost = median_low(results.costs)
            if is_far_off(cut.task_queries, best_queries(cost, is_alone=self._is_alone(record))):
                self._cut(record, cut.task_queries, cost)

    def job_ended(self, job: str) -> None:
        self._results.pop(job, None)

    def _is_alone(self, record: JobRecord) -> bool:
        return self._cluster.machine.ledger.pending_models() <= {record.model}

    def _may_be_cut(self, record: JobRecord) -> bool:
        if record.state != "running" or record.batch_size or record.whole or not record.kept_ms:
            return False
        if plans.task_rows(record.plan):
            return False
        model = self._cluster.machine.registry.find(record.model)
        return model is not None and not model.batch_size and not self._dispatch.recovering

    def _cut(self, record: JobRecord, size_now: int, cost: Cost) -> None:
        dispatch = self._dispatch
        rest = self._cluster.machine.ledger.rest(record.job, dispatch.queues.last_taken(record.job) + 1)
        if not rest.queries:
            return
        size = task_queries(0, rest.queries, cost, dispatch.loaded_count(record.model), is_alone=self._is_alone(record))
        size = max(size, least_queries(rest.queries, rest.numbers))
        if rest.numbers and is_far_off(size_now, size):
            took_ms = (cost.call_us + size_now * cost.query_us) / 1000
            why = (
                f"the last {rest.queries} rows of job {record.job} are split into tasks of {size}: "
                f"those of {size_now} take about {took_ms:.0f} ms"
            )
            command = CutJob(record.job, len(record.cuts), rest.task, size)
            self._proposals.begin(("cut", record.job), self._write(command, record.model, why))

    async def _write(self, command: CutJob, model: str, why: str) -> bool:
        is_cut = bool((await self._proposals.write(command)).changed)
        if is_cut:
            self._dispatch.decisions.record(self._dispatch.wall_ms, why, model, command.job)
        return is_cut
