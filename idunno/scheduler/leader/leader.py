# The scheduler's work for one term of leadership: the I/O shell around the pure cores.
#
# Rule 1: This file decides nothing; the cores do. It responds to polls, proposes commands, and
#         tells the cores what was applied.
# Rule 2: The commands to propose are computed again from the state machine at every tick
#         (proposals.py). So a failed proposal is repeated by itself, and one that became pointless
#         is not.
# Rule 3: No state survives the term. `stop` ends all polls with NotLeader and cancels all tasks.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from msgspec.structs import replace

from idunno.base.causes.stored_records import cause_to_store
from idunno.base.errors import InvalidArgument, NotFound, PermissionDenied
from idunno.base.ids import NodeId, Term
from idunno.base.tasks import until_beat_s
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.schema.commands import FailAttempt
from idunno.coordinator.state_machine.schema.records import JobRecord, Replica, may_work
from idunno.coordinator.state_machine.state.attempts import are_used_up
from idunno.coordinator.state_machine.state.ledger import FINISHED
from idunno.membership.core.events import Changed, MemberView
from idunno.scheduler.core.common.config import SchedulerConfig
from idunno.scheduler.core.common.decisions import Decisions
from idunno.scheduler.core.common.messages import Demands, Poll, PollResponse
from idunno.scheduler.core.common.presence import Presence
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.leases import Output
from idunno.scheduler.core.dispatch.queues import PLAN, JobHead
from idunno.scheduler.core.dispatch.recall import HealthReplay
from idunno.scheduler.core.placement.assignments import Assigned, Rank
from idunno.scheduler.core.placement.gpu_budget import GpuBudget
from idunno.scheduler.leader.autoscaler import Autoscaler
from idunno.scheduler.leader.job_cuts import JobCuts
from idunno.scheduler.leader.ledger_tasks import LedgerReady
from idunno.scheduler.leader.model_holders import ModelHolders
from idunno.scheduler.leader.open_polls import OpenPolls
from idunno.scheduler.leader.proposals import Proposals
from idunno.scheduler.leader.report_groups import ReportGroups
from idunno.scheduler.leader.request_counts import RequestCounts

log = logging.getLogger("idunno.scheduler")

JOBS_PER_TURN = 200
"""Jobs opened in one turn of the loop: about 2 ms."""
GONE_STATES = ("failed", "deleted", "stopped", "left")


class SchedulerLeader:
    def __init__(
        self,
        cluster: Cluster,
        me: NodeId,
        term: Term,
        members: Callable[[], list[MemberView]],
        config: SchedulerConfig,
        machine_ms: Callable[[], int],
    ) -> None:
        """`machine_ms`: the current state machine time, for messages to users."""
        self.term, self.me = term, me
        self._cluster, self._members, self._config, self._machine_ms = cluster, members, config, machine_ms
        self._loop = asyncio.get_running_loop()
        self.decisions = Decisions(machine_ms)
        self._ready = LedgerReady(cluster)
        gpus = GpuBudget(self._gpu_need, self._gpu_sizes)
        self.dispatch = Dispatch(self._now(), self._may_hold_tasks(), self.decisions, self._ready, gpus)
        self._presence = Presence(me)
        self._pending_ends: dict[tuple[str, int, int], FailAttempt] = {}
        # Jobs of older terms that the dispatcher does not know yet, with their place in the order.
        # The oldest is last.
        self._unopened: dict[str, int] = {}
        self._order = 0
        self._replay = HealthReplay(self.dispatch.health)
        self._timer: asyncio.TimerHandle | None = None
        self._check_handle: asyncio.Handle | None = None
        self._wake_ms = 0  # when `_check` is called for a worker that may load another model then
        # What the next turn of the loop must check. `_check` does it once for all changes of this
        # turn.
        self._presence_due = self._changes_due = True
        self.assigned = Assigned(
            cluster.machine.registry.all_versions(), self._rank, self._replicas_of, self._pending_of
        )
        self.proposals = Proposals(cluster, me, self.decisions, timeout_s=config.propose_s)
        self.holders = ModelHolders(
            cluster,
            me,
            config,
            self.dispatch,
            self.assigned,
            self.proposals,
            now_ms=self._now,
            schedule=self._schedule_check,
        )
        self.autoscaler = Autoscaler(cluster, self.dispatch, self.holders, self._now)
        self.counts = RequestCounts(cluster, self.proposals)
        self.cuts = JobCuts(cluster, self.dispatch, self.proposals)
        self.reports = ReportGroups()
        self._polls = OpenPolls(cluster, term, self.dispatch, self.assigned)
        self._present = {record.node: (record.presence, record.boot) for record in cluster.machine.roster.nodes()}
        self._stopped = False

    # -- lifecycle ---------------------------------------------------------------------------------

    def start(self) -> None:
        machine = self._cluster.machine
        for record in machine.registry.models():
            self.dispatch.queues.set_weight(record.model, record.weight)
            self.dispatch.health.model_changed(record.model, record.version)
        self._check_failed()
        jobs = [record.job for record in machine.ledger.unfinished()]
        self._order = len(jobs)
        self._unopened = dict(zip(reversed(jobs), range(len(jobs), 0, -1), strict=True))
        log.info(
            "scheduler began",
            extra={"term": self.term, "jobs": len(jobs), "awaited": len(self.dispatch.awaited)},
        )
        self._tick()

    async def stop(self) -> None:
        if self._stopped:
            return
        self._stopped = True
        for handle in (self._timer, self._check_handle):
            if handle is not None:
                handle.cancel()
        self._polls.close()
        await self.proposals.stop()
        log.info("scheduler ended", extra={"term": self.term})

    # -- inputs ------------------------------------------------------------------------------------

    def model_changed(self, model: str) -> None:
        record = self._cluster.machine.registry.find(model)
        self.dispatch.health.model_changed(model, record.version if record is not None else None)
        if record is not None:
            self.dispatch.queues.set_weight(model, record.weight)
        else:
            self.dispatch.queues.drop_model(model)
            self.dispatch.switching.drop_model(model)
            self.counts.drop_model(model)
        versions = self._cluster.machine.registry.versions(model)
        self.dispatch.sleepers.keep_only(model, [one.version for one in versions])
        self.assigned.changed(model, versions)
        self.holders.model_changed(model)
        self.autoscaler.model_changed(model)
        self._changes_due = True
        self._schedule_check()

    def roster_changed(self) -> None:
        now = {record.node: (record.presence, record.boot) for record in self._cluster.machine.roster.nodes()}
        for node in self._present.keys() - now.keys():
            self._on_worker_lost(node, f"worker {self._name(node)} left the cluster")
            self.dispatch.health.left(node)
        for node, (presence, boot) in now.items():
            worker = self.dispatch.workers.get(node)
            if presence != "present" and self._present.get(node, ("", 0))[0] == "present":
                self._on_worker_lost(node, f"worker {self._name(node)} is {presence}")
            elif worker is not None and worker.boot < boot:
                self._on_worker_lost(node, f"worker {worker.name} was restarted")
        self._present = now
        self._check_failed()
        self._check_pauses()
        self.holders.check_all()
        self.recheck_members()

    def member_changed(self, changed: Changed) -> None:
        """Record what membership reports. The leases of a lost worker come back before the roster
        shows the loss."""
        if (member := changed.member).state in GONE_STATES:
            self._on_worker_lost(member.node, f"worker {member.name} is {member.state}: {changed.reason}")
        self.recheck_members()

    def recheck_members(self) -> None:
        self._presence_due = True
        self._schedule_check()

    def report_demand(self, report: Demands) -> None:
        self.autoscaler.demand.record(report.node, report.demands, self._now())
        self.counts.record(report.demands)

    def job_changed(self, job: str, task: int | None = None) -> None:
        """`task`: the task of which an attempt ended. A completion is also reported to
        `task_completed`."""
        record, known = self._cluster.machine.ledger.find(job), self.dispatch.queues.head(job)
        if record is not None and record.digest:
            return  # a durable request gets no lease
        if record is not None and task is not None:
            self._record_failure(record, task)
        if record is None or record.state in FINISHED:
            versions = self._cluster.machine.registry.versions(record.model) if record is not None else ()
            if record is not None and (len(versions) > 1 or any(one.unloaded_by for one in versions)):
                self.holders.check(record.model)  # it may have been the last job of its version
            self.holders.job_ended(job)
            self._unopened.pop(job, None)
            self.dispatch.poison.drop(job)
            self.cuts.job_ended(job)
            self._execute(self.dispatch.close(job))
        elif job in self._unopened:
            pass  # the dispatcher reads the ledger when it opens the job
        elif known is None or (record.state == "running" and not known.planned):
            self._execute(self.dispatch.completed(job, PLAN, self._now()))
            self._order += 1
            self._open(record, known.order if known is not None else self._order, old=False)
        elif task is not None:
            self.sync_task(job, task)
        elif len(record.cuts) != len(known.cuts):
            self._execute(self.dispatch.cut(job, record.cuts))
        self._schedule_check()

    def _record_failure(self, record: JobRecord, task: int) -> None:
        attempts = (
            record.plan_attempts if task == PLAN else self._cluster.machine.ledger.task(record.job, task).attempts
        )
        if attempts[-1].was_lost:
            return
        if not are_used_up(attempts, record) and self._ready.attempts(record.job, task) < 0:
            return  # the task ended with this attempt: no worker can read the input
        self.dispatch.verdicts.record_attempt(record.model, record.job, task, None, attempts[-1].error, self._now())

    def task_completed(self, job: str, task: int, node: NodeId, rows: int, errors: int) -> None:
        """`node` has completed the task, `errors` of its rows with an error."""
        if not errors:
            self.dispatch.poison.drop(job, task)
        model = self._cluster.machine.ledger.job(job).model
        self.dispatch.verdicts.record_attempt(model, job, task, node, "", self._now())
        self.dispatch.poison.drop(job, task)
        self._execute(self.dispatch.completed(job, task, self._now(), rows))

    def sync_task(self, job: str, task: int) -> None:
        """Tell the dispatcher the ledger's state of a task after a worker's report about it."""
        record = self._cluster.machine.ledger.find(job)
        if record is None or record.state in FINISHED:
            self._execute(self.dispatch.close(job))
            return
        attempts = self._ready.attempts(job, task)
        if attempts >= 0:
            self._execute(self.dispatch.ended(job, task, attempts, again=True))
        elif task != PLAN and record.state == "running":
            found = self._cluster.machine.ledger.task(job, task)
            if found.state == "success":
                self._execute(self.dispatch.completed(job, task, self._now()))
            else:
                self._execute(self.dispatch.ended(job, task, len(found.attempts), again=False))
        self._schedule_check()

    def reported(self, job: str, task: int, node: NodeId) -> None:
        """A worker's report about the task was written, or its proposal failed. In both cases the
        ledger decides."""
        self.sync_task(job, task)
        self._execute(self.dispatch.reported(job, task, node))

    def excluded(self, model: str | None = None, *, errors: bool) -> dict[str, str]:
        """The workers that get no tasks of the model (None: of any one model), by name, with the
        reasons. Only admins may see the `errors`, which may hold another user's data."""
        report: dict[str, list[str]] = {}
        for one in self.dispatch.verdicts.excluded(model):
            error = f"; the last error: {one.error}" if errors else ""
            report.setdefault(self._name(one.node), []).append(f"{one.why(self._now())}{error}")
        return {name: "; ".join(reasons) for name, reasons in report.items()}

    def end_attempt(self, end: FailAttempt) -> None:
        """Write that the attempt ended without a result. Try until the entry is written or no
        longer needed."""
        self._pending_ends[end.job, end.task, end.attempt] = end
        self.proposals.begin(("end", end.job, end.task, end.attempt), self._write_end(end))

    # -- polls -------------------------------------------------------------------------------------

    async def poll(self, request: Poll, remaining_s: float) -> PollResponse:
        """Raises NotLeader when the term ends meanwhile, Conflict for a process that was replaced,
        NotFound."""
        record = self._cluster.machine.roster.node(request.node)
        self.holders.mismatched[request.node] = request.mismatched
        self.holders.restarts[request.node] = request.restarts
        self.holders.record_network(request.node, request.network_for, has_relay=request.has_relay)
        self.holders.record_pythons(request.node, set(request.lacks_python))
        self.holders.record_replicas(request.node, request.replicas)
        if self.holders.unconfined.record(request.node, request.unconfined):
            self.holders.check_all()
        # The poll is open before the core is called, because the core's outputs may respond to this
        # very poll.
        with self._polls.opened(request) as poll:
            for item in request.held:
                self._open_old(item.job)
            self._execute(self.dispatch.poll(request, record.name, record.slots, self._now()))
            return await self._polls.respond(poll, min(request.wait_s, self._config.poll_max_s, remaining_s - 0.2))

    # -- inside ------------------------------------------------------------------------------------

    def _now(self) -> int:
        return int(self._loop.time() * 1000)

    def _rank(self, node: NodeId, model: str, version: int) -> Rank:
        worker = self.dispatch.workers.get(node)
        lacks_room = not self.dispatch.switching.has_room(node, model, version)
        return Rank(worker is None, lacks_room, len(worker.leases) if worker is not None else 0)

    def _gpu_need(self, key: tuple[str, int]) -> int:
        record = self._cluster.machine.registry.version(*key)
        return 0 if record is None else fitting.gpu_bytes(record.needs, record.files)

    def _gpu_sizes(self, node: NodeId) -> list[int]:
        return self.holders.replicas.unreserved_bytes(node)

    def _replicas_of(self, model: str) -> tuple[Replica, ...]:
        return self._cluster.machine.registry.replicas(model)

    def _pending_of(self, model: str) -> int:
        pending = self._cluster.machine.registry.pending(model)
        return 0 if pending is None else pending.version

    def _name(self, node: NodeId) -> str:
        return self._cluster.machine.roster.name(node)

    def _open_old(self, job: str) -> None:
        """Open a job of an older term, if the dispatcher does not know it yet."""
        order = self._unopened.pop(job, None)
        if order is not None:
            self._open(self._cluster.machine.ledger.job(job), order, old=True)

    def _open_old_batch(self) -> None:
        """Open jobs of older terms, many of them over several turns. This waits until the
        dispatcher has recovered, because it hands out none of their tasks before."""
        if self.dispatch.recovering:
            return
        for _ in range(min(JOBS_PER_TURN, len(self._unopened))):
            job, order = self._unopened.popitem()
            self._open(self._cluster.machine.ledger.job(job), order, old=True)

    def _open(self, record: JobRecord, order: int, *, old: bool) -> None:
        if old and record.state == "running":
            self._replay.replay_job(self._cluster.machine.ledger, record, self._now())
        queries, planned = self._cluster.machine.ledger.task_queries(record.job) or 1, record.state == "running"
        head = JobHead(
            record.job, record.model, record.client, order, queries, record.model_version, planned, record.cuts
        )
        if record.dataset is not None:
            head = replace(head, task_queries=record.dataset.split_rows, is_dataset=True)
        if record.application is not None:
            head = replace(head, needs=record.application.versions)
            self.holders.job_opened(record)
        self.dispatch.open(head, old=old)

    def _may_hold_tasks(self) -> set[NodeId]:
        """The nodes that may still work on tasks from an earlier leader: all workers of models,
        except those that are gone."""
        machine = self._cluster.machine
        gone = {member.node for member in self._members() if member.state in GONE_STATES}
        workers = {w.node for record in machine.registry.all_versions() for w in record.workers if w.state == "ready"}
        present = set(machine.roster.present_nodes())
        return (workers & present) - gone

    def _on_worker_lost(self, node: NodeId, why: str) -> None:
        self.holders.replicas.forget_reports(node)
        self._execute(self.dispatch.lost(node, why))
        self._execute(self.dispatch.stop_awaiting(node, self._now()))

    def _execute(self, outputs: list[Output]) -> None:
        for output in outputs:
            if isinstance(output, FailAttempt):
                log.warning(
                    "task given back",
                    extra={"job": output.job, "task": output.task, "node": output.node, "reason": output.error},
                )
                self.end_attempt(output)
            else:
                self._polls.complete(output)
        if self._unopened and not self.dispatch.recovering:
            self._schedule_check()
        again_ms = self.dispatch.switching.again_ms
        if again_ms is not None and again_ms != self._wake_ms and not self._stopped:
            self._wake_ms = again_ms
            self._loop.call_at(again_ms / 1000, self._schedule_check)

    # -- periodic work -----------------------------------------------------------------------------

    def _schedule_check(self) -> None:
        """Call `_check` once in the next turn of the loop, however much changed in this one."""
        if self._check_handle is None and not self._stopped:
            self._check_handle = self._loop.call_soon(self._check)

    def _tick(self) -> None:
        if self._stopped:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(until_beat_s(self._config.tick_s), self._tick)
        self._check_pauses()  # one may have ended
        self._execute(self.dispatch.tick(self._now()))
        for key, end in list(self._pending_ends.items()):
            self.proposals.begin(("end", *key), self._write_end(end))
        self.holders.tick()
        self.counts.tick(self._now())
        self._changes_due |= self.autoscaler.tick()
        self._presence_due = True
        self._check()

    def _check(self) -> None:
        self._check_handle = None
        self._open_old_batch()
        self._execute(self.dispatch.wake(self._now()))
        if self._changes_due:
            self._changes_due = False
            self._polls.send_changes()
        if self._presence_due:
            self._presence_due = False
            self._write_presence()
        self.holders.arrange()

    def _check_failed(self) -> None:
        nodes = self._cluster.machine.roster.nodes()
        self.dispatch.set_failed(frozenset(record.node for record in nodes if record.presence == "failed"))

    def _check_pauses(self) -> None:
        now_ms, machine = self._machine_ms(), self._cluster.machine
        paused = frozenset(record.node for record in machine.roster.nodes() if not may_work(record, now_ms))
        if paused != self.dispatch.paused:
            self.dispatch.pause(paused)
            self.holders.check_all()

    def _write_presence(self) -> None:
        roster = self._cluster.machine.roster.nodes()
        for command in self._presence.decide(roster, self._members(), self._now()):
            self.proposals.begin(("presence", command.node), self.proposals.write_decision(command))

    async def _write_end(self, end: FailAttempt) -> bool:
        cause = cause_to_store(end.cause, self._cluster.machine.roster.machine_version)
        try:
            await self.proposals.write(replace(end, cause=cause))
        except (NotFound, InvalidArgument, PermissionDenied) as error:  # it will never be written
            log.warning("end of attempt refused", extra={"job": end.job, "task": end.task, "error": str(error)})
        self._pending_ends.pop((end.job, end.task, end.attempt), None)
        self.sync_task(end.job, end.task)
        return False
