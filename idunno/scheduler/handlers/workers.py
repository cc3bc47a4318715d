# Handlers for the polls and reports of workers. Only the leader serves them; otherwise the worker's
# agent tries another node.
#
# Rule 1: A node speaks only for itself: the node named in a request must be the one that sent it.
# Rule 2: A report is acknowledged when it is in the log. An error that no retry can fix ends the
#         attempt. So a result that is refused again and again counts as a failure, like that of any
#         other poison task.
from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from idunno.base.causes.cause import NO_CAUSE, Cause
from idunno.base.causes.stored_records import cause_to_store
from idunno.base.errors import Conflict, InvalidArgument, NotFound, NotLeader, PermissionDenied
from idunno.base.ids import NodeId
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.coordinator.state_machine.reading import owns
from idunno.coordinator.state_machine.schema.commands import CompleteTask, FailAttempt, PlanJob, ReportWorker, Unassign
from idunno.coordinator.state_machine.schema.dataset_commands import CommitDataset, CompleteSplit, PlanDataset
from idunno.coordinator.state_machine.schema.records import versions_of
from idunno.coordinator.state_machine.state.attempts import ATTEMPTS_ALLOWED
from idunno.coordinator.state_machine.state.job_tasks import TASKS_MAX
from idunno.jobs.cost import Cost
from idunno.models import plans
from idunno.scheduler.core.common.messages import (
    ATTEMPT_FAILED,
    DATASET_TASK_DONE,
    DEMAND,
    MODEL_FILES,
    PLAN_DONE,
    POLL,
    TASK_DONE,
    WORKER_REPORT,
    AskFiles,
    AttemptFailed,
    DatasetTaskDone,
    Demands,
    ModelFiles,
    PlanDone,
    Poll,
    PollResponse,
    TaskDone,
    WorkerReport,
)
from idunno.scheduler.core.dispatch.queues import PLAN
from idunno.scheduler.core.dispatch.task_size import QUERIES_MAX, least_queries, spread, task_queries
from idunno.scheduler.leader.leader import SchedulerLeader
from idunno.scheduler.state import gpu_room
from idunno.scheduler.state.printed_lines import without_lines
from idunno.wire.calls import Call, Empty, Registrar, Role, left_s

PERMANENT_ERRORS: Final = (InvalidArgument, Conflict, PermissionDenied, NotFound)


class WorkerCalls:
    def __init__(self, cluster: Cluster, leading: Callable[[], SchedulerLeader | None]) -> None:
        self._cluster, self._leading = cluster, leading

    def register(self, registrar: Registrar) -> None:
        registrar.register(POLL, self.poll)
        registrar.register(MODEL_FILES, self.model_files)
        registrar.register(PLAN_DONE, self.plan_done)
        registrar.register(TASK_DONE, self.task_done)
        registrar.register(DATASET_TASK_DONE, self.dataset_task_done)
        registrar.register(ATTEMPT_FAILED, self.attempt_failed)
        registrar.register(WORKER_REPORT, self.worker_report)
        registrar.register(DEMAND, self.demand)

    async def poll(self, call: Call[Poll]) -> PollResponse:
        leading = self._leader_for(call, call.request.node)
        return await leading.poll(call.request, call.remaining_s())

    async def model_files(self, call: Call[AskFiles]) -> ModelFiles:
        """Raises NotFound if this version is gone. The worker learns the present ones with its next
        poll."""
        request = call.request
        self._leader_for(call, request.node)
        registry = (await self._cluster.read(left_s(call))).registry
        record = registry.version(request.model, request.version)
        if record is None:
            now = registry.get(request.model).version
            raise NotFound(f"model {request.model} is at version {now} now, not at {request.version}")
        return ModelFiles(list(record.files))

    async def plan_done(self, call: Call[PlanDone]) -> Empty:
        request, leading = call.request, self._leader_for(call, call.request.node)
        machine = self._cluster.machine
        job = machine.ledger.find(request.job)
        if job is None or job.state != "planning":
            return Empty()  # it was reported before, or is not wanted any more
        timing = machine.registry.timing(job.model)  # of all versions of the model, which may differ
        cost = Cost(request.query_us or -(-timing.sum_us // max(1, timing.count)), request.call_us)
        model = machine.registry.find(job.model)
        given = job.batch_size or (model.batch_size if model is not None else 0)
        capacity = leading.cuts.capacity(job)
        fixed = given or spread(plans.task_rows(request.plan), request.queries, capacity.workers)
        size = min(fixed, QUERIES_MAX) or task_queries(request.queries, cost, capacity, request.row_bytes)
        # A size that was chosen here grows as needed. A given size is kept, or refused with the
        # numbers.
        if not job.batch_size:
            size = max(size, least_queries(request.queries, TASKS_MAX))
        command = PlanJob(
            request.job, request.queries, size, rules=request.rules, note=request.note, call_us=cost.call_us
        )
        leading.dispatch.reporting(request.job, PLAN, request.node)
        try:
            await self._cluster.propose(_with_plan(command, request), actor=call.actor, timeout_s=left_s(call))
        except PERMANENT_ERRORS as error:
            end = FailAttempt(request.job, PLAN, request.node, len(job.plan_attempts), str(error), fatal=True)
            await self._cluster.propose(self._with_cause(end), actor=call.actor, timeout_s=left_s(call))
        finally:
            self._after_report(leading, request.job, PLAN, request.node)
        return Empty()

    async def task_done(self, call: Call[TaskDone]) -> Empty:
        request, leading = call.request, self._leader_for(call, call.request.node)
        command = CompleteTask(
            job=request.job,
            task=request.task,
            node=request.node,
            put=request.put,
            size=request.size,
            blocks=tuple(request.blocks),
            content=bytes(call.body),
            done=request.done,
            errors=request.errors,
            timing=request.timing,
        )
        await self._write_result(call, leading, command)
        leading.cuts.task_done(request)
        return Empty()

    async def dataset_task_done(self, call: Call[DatasetTaskDone]) -> Empty:
        command = call.request.command
        await self._write_result(call, self._leader_for(call, command.node), command)
        return Empty()

    async def _write_result(
        self,
        call: Call[Any],
        leading: SchedulerLeader,
        command: CompleteTask | PlanDataset | CompleteSplit | CommitDataset,
    ) -> None:
        job, node = command.job, command.node
        task = PLAN if isinstance(command, PlanDataset) else command.task
        lease = leading.dispatch.leases.get((job, task))
        attempt = lease.attempt if lease is not None and lease.node == node and not lease.ended else None
        leading.dispatch.reporting(job, task, node)
        try:
            if lease is not None and isinstance(command, CompleteTask | CompleteSplit):
                is_last = not leading.dispatch.queues.ready_of_job(job)
                await leading.reports.join(len(leading.dispatch.workers), lease.since_ms, is_last=is_last)
            await self._cluster.propose(command, actor=call.actor, timeout_s=left_s(call))
        except PERMANENT_ERRORS as error:
            has_backup = leading.dispatch.leave(job, task, node)
            if attempt is not None and not has_backup and self._leading() is leading:
                why = f"its result was refused: {error}"
                leading.end_attempt(FailAttempt(job, task, node, attempt, why))
            raise
        finally:
            self._after_report(leading, job, task, node)

    async def attempt_failed(self, call: Call[AttemptFailed]) -> Empty:
        request, leading = call.request, self._leader_for(call, call.request.node)
        found = leading.dispatch.poison.add(request.job, request.task, request.poison)
        if found and request.attempt >= ATTEMPTS_ALLOWED - 1:
            return Empty()  # the worker's next poll does not name the task, so it is ready again
        if not request.fatal and leading.dispatch.leave(request.job, request.task, request.node):
            return Empty()  # another worker is at the same attempt, too
        command = FailAttempt(
            request.job,
            request.task,
            request.node,
            request.attempt,
            self._error_of(request),
            fatal=request.fatal,
            ends_job=request.ends_job,
        )
        leading.dispatch.reporting(request.job, request.task, request.node)
        try:
            await self._cluster.propose(self._with_cause(command), actor=call.actor, timeout_s=left_s(call))
        finally:
            self._after_report(leading, request.job, request.task, request.node)
        return Empty()

    def _with_cause[C: (FailAttempt, ReportWorker)](self, command: C, cause: Cause = NO_CAUSE) -> C:
        return msgspec.structs.replace(
            command, cause=cause_to_store(cause, self._cluster.machine.roster.machine_version)
        )

    def _error_of(self, failed: AttemptFailed) -> str:
        """The attempt's error, redacted for the job's client."""
        machine = self._cluster.machine
        job = machine.ledger.find(failed.job)
        if job is None or machine.registry.find(job.model) is None:
            return without_lines(failed.error)
        actor = present_actor(machine.roster, job.client)
        is_owner = all(machine.registry.find(model) and owns(machine, actor, model) for model, _ in versions_of(job))
        return failed.error if is_owner else without_lines(failed.error)

    async def worker_report(self, call: Call[WorkerReport]) -> Empty:
        request, leading = call.request, self._leader_for(call, call.request.node)
        record = self._cluster.machine.registry.version(request.model, request.version)
        if request.lacks_python and record is not None and leading.holders.has_other_for(record, request.node):
            # A failure would count against the version, although the next worker may have its
            # Python.
            unassign = Unassign(request.model, request.version, request.node, request.error)
            await self._cluster.propose(unassign, actor=call.actor, timeout_s=left_s(call))
            return Empty()
        if self._is_recorded(request):
            return Empty()
        is_alone = len(self._cluster.machine.roster.nodes()) == 1
        is_final = (
            request.is_final or request.lacks_python or (request.recurs and is_alone) or self._was_last_chance(request)
        )
        outage_ms = self._outage_ms(request)
        command = ReportWorker(
            request.model, request.version, request.node, request.error, outage_ms, is_final, replay=request.replay
        )
        await self._cluster.propose(self._with_cause(command, request.cause), actor=call.actor, timeout_s=left_s(call))
        return Empty()

    async def demand(self, call: Call[Demands]) -> Empty:
        self._leader_for(call, call.request.node).report_demand(call.request)
        return Empty()

    def _was_last_chance(self, report: WorkerReport) -> bool:
        """A load on GPUs may take minutes, so a deploy does not repeat it on the same node."""
        machine = self._cluster.machine
        record = machine.registry.version(report.model, report.version)
        if record is None or not (report.error and record.needs.gpus):
            return False
        return not gpu_room.has_other_chance(machine, record, report.node)

    def _outage_ms(self, report: WorkerReport) -> int:
        """For how long the serving version was unavailable."""
        machine = self._cluster.machine
        serving = machine.registry.find(report.model) if report.displaced_ms else None
        if serving is None or serving.version == report.version:
            return 0
        holders = {worker.node for worker in serving.workers if worker.state == "ready"}
        present = set(machine.roster.present_nodes())
        return report.displaced_ms if holders & present == {report.node} else 0

    def _is_recorded(self, report: WorkerReport) -> bool:
        """Whether the state machine has this state already. Workers report all their models
        whenever one of them changes. If every report were written, a thousand models would cost a
        million entries."""
        record = self._cluster.machine.registry.version(report.model, report.version)
        if record is None:
            return False
        state = "failed" if report.error else "ready"
        return any(one.node == report.node and one.state == state for one in record.workers)

    def _leader_for(self, call: Call[Any], node: NodeId) -> SchedulerLeader:
        """Raises NotLeader, and PermissionDenied when the sender is not `node`."""
        if call.actor.role is not Role.NODE or call.actor.name != node:
            raise PermissionDenied(
                f"a worker may report only for itself, and {call.actor.name or 'the sender'} is not node {node}"
            )
        leading = self._leading()
        if leading is None:
            raise NotLeader("this node is not the scheduler: call the coordinator's leader")
        return leading

    def _after_report(self, leading: SchedulerLeader, job: str, task: int, node: NodeId) -> None:
        """The report was written, or its proposal failed. In both cases the ledger decides."""
        if self._leading() is leading:
            leading.reported(job, task, node)


def _with_plan(command: PlanJob, report: PlanDone) -> PlanJob:
    """Rows that may belong together are one task, whatever the batch size. Raises InvalidArgument
    if they are too many for one call."""
    if not report.whole_rows:
        return msgspec.structs.replace(command, plan=report.plan)
    plans.check_one_call(report.queries, report.whole_rows)
    return msgspec.structs.replace(command, plan=report.plan, whole=True, task_queries=report.queries)
