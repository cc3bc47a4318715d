"""Repartitions the rest of a running job, as resizing.py decides.

Tasks that workers have are left as they are. If one is voided all the same, because it was handed
out while the cut was written, only some work is lost.
"""

from __future__ import annotations

from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine.schema.commands import CutJob
from idunno.coordinator.state_machine.schema.records import JobRecord
from idunno.models import plans
from idunno.scheduler.core.common.messages import TaskDone
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.resizing import FinishedTask, Resize, Resizer
from idunno.scheduler.core.dispatch.task_size import Capacity, least_queries, shortest_task_us
from idunno.scheduler.leader.proposals import Proposals


class JobCuts:
    """The task sizes of the running jobs, during one term."""

    def __init__(self, cluster: Cluster, dispatch: Dispatch, proposals: Proposals) -> None:
        self._cluster, self._dispatch, self._proposals = cluster, dispatch, proposals
        self._resizers: dict[str, Resizer] = {}

    def capacity(self, record: JobRecord) -> Capacity:
        """What the cluster offers the job now."""
        ledger, workers = self._cluster.machine.ledger, self._dispatch.workers.values()
        all_slots = [worker.slots for worker in workers if worker.ready]
        others = ledger.unfinished_tasks().ready - ledger.counts(record.job).ready
        most_are_busy = 2 * sum(bool(worker.leases) for worker in workers) > len(all_slots)
        return Capacity(
            workers=self._dispatch.loaded_count(record.model),
            slots=sum(worker.slots for worker in workers if record.model in worker.ready),
            shortest_us=shortest_task_us(len(all_slots), sum(all_slots)),
            is_alone=ledger.pending_models() <= {record.model},
            has_backlog=most_are_busy and others > 2 * sum(all_slots),
        )

    def task_done(self, done: TaskDone) -> None:
        """Learn from a finished task, and cut its job if that is due."""
        ledger = self._cluster.machine.ledger
        record = ledger.find(done.job)
        if record is None or not done.timing.count or not self._may_be_cut(record):
            return
        cut = ledger.last_cut(done.job)
        if done.task < cut.task:
            return
        if done.job not in self._resizers:
            self._resizers[done.job] = Resizer(ledger.task_queries(done.job), record.call_us)
        resizer = self._resizers[done.job]
        resizer.record(
            FinishedTask(done.timing.sum_us, done.timing.count, max(done.size, done.stage_bytes)), len(record.cuts)
        )
        queued = self._dispatch.queues.ready_of_job(done.job)
        if resize := resizer.resize(cut.task_queries, queued, self.capacity(record)):
            self._cut(record, cut.task_queries, resize, resizer.typical.took_us)

    def job_ended(self, job: str) -> None:
        self._resizers.pop(job, None)

    def _may_be_cut(self, record: JobRecord) -> bool:
        if record.state != "running" or record.batch_size or record.whole or not record.kept_ms:
            return False
        if plans.task_rows(record.plan):
            return False
        model = self._cluster.machine.registry.find(record.model)
        return model is not None and not model.batch_size and not self._dispatch.recovering

    def _cut(self, record: JobRecord, size_now: int, resize: Resize, took_us: int) -> None:
        ledger = self._cluster.machine.ledger
        first = max(ledger.task_numbers(record.job) - resize.tasks, self._dispatch.queues.last_taken(record.job) + 1)
        rest = ledger.rest(record.job, first)
        size = max(resize.queries, least_queries(rest.queries, rest.numbers))
        # A job that runs out of task numbers may be unable to get smaller tasks.
        is_changed = resize.queries > size_now or 2 * size <= size_now
        if rest.queries and rest.numbers and is_changed:
            why = (
                f"the last {rest.queries} rows of job {record.job} are split into tasks of {size}: "
                f"those of {size_now} take about {took_us / 1000:.0f} ms"
            )
            command = CutJob(record.job, len(record.cuts), rest.task, size)
            self._proposals.begin(("cut", record.job), self._write(command, record.model, why))

    async def _write(self, command: CutJob, model: str, why: str) -> bool:
        is_cut = bool((await self._proposals.write(command)).changed)
        if is_cut:
            self._dispatch.decisions.record(why, model, command.job)
        return is_cut
