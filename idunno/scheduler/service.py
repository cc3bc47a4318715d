# The scheduler as the node sees it. It has the handlers, takes in the
# state machine's effects, and starts and stops the leader's work.
#
# Rule 1: Every node responds from its own state machine. Calls about what only the leader knows are
# forwarded to it, on behalf of the same actor.
# Rule 2: A node acts as the scheduler exactly from role_changed(True) to role_changed(False).
from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from idunno.base.ids import Index, NodeId, Term
from idunno.base.tasks import Tasks
from idunno.coordinator.ports import Cluster
from idunno.coordinator.state_machine.schema.effects import (
    Effect,
    JobChanged,
    JobsReplaced,
    ModelChanged,
    RosterChanged,
    TaskCompleted,
)
from idunno.coordinator.state_machine.state.ledger import FINISHED
from idunno.membership.core.events import Changed, MemberView
from idunno.scheduler.core.common.config import SchedulerConfig
from idunno.scheduler.core.common.rates import RateWindow
from idunno.scheduler.handlers.applications import ApplicationCalls
from idunno.scheduler.handlers.conversions import ResultConverter
from idunno.scheduler.handlers.jobs import JobCalls
from idunno.scheduler.handlers.models import CheckDeploy, ModelCalls
from idunno.scheduler.handlers.retention import RetentionCalls
from idunno.scheduler.handlers.stats import StatsCalls
from idunno.scheduler.handlers.workers import WorkerCalls
from idunno.scheduler.leader.leader import SchedulerLeader
from idunno.scheduler.leader.long_polls import Waiters
from idunno.scheduler.state.sleep import SleepState, sleep_states
from idunno.scheduler.state.views import Work, job_waits_for
from idunno.wire.calls import Registrar

JOBS_CHECKED: Final = 200
"""The most jobs that `status` examines: about 1 ms."""


class SchedulerService:
    """Construct it with the restored state machine, `start` it before the first effect, and then
    pass it all effects.

    `members`: the members as membership sees them. Call all methods on the event loop on which
    `start` ran.
    """

    def __init__(
        self,
        cluster: Cluster,
        registrar: Registrar,
        me: NodeId,
        members: Callable[[], list[MemberView]],
        config: SchedulerConfig | None = None,
        converter: ResultConverter | None = None,
        delay_ms: Callable[[], int] = int,
        check_conflicts: CheckDeploy | None = None,
    ) -> None:
        self._cluster, self._me, self._members = cluster, me, members
        self._config = config if config is not None else SchedulerConfig()
        self._delay_ms = delay_ms  # how late this node may learn of results
        self._window, self._converter = RateWindow(), converter
        self._waiters = Waiters(self._config.waiters_max)
        self._leading: SchedulerLeader | None = None
        self._stop_tasks = Tasks()
        self._loop: asyncio.AbstractEventLoop | None = None
        self.applications = ApplicationCalls(cluster)
        self._calls = (
            WorkerCalls(cluster, self.leading),
            ModelCalls(cluster, self._config, self._waiters, self.leading, check_conflicts),
            self.applications,
            JobCalls(cluster, self._config, self._waiters, self.leading, self._machine_ms, converter),
            RetentionCalls(cluster, self._machine_ms),
            StatsCalls(cluster, self._config, self._waiters, self.leading, self._window, self._clock_ms),
        )
        for calls in self._calls:
            calls.register(registrar)

    # -- for the node ------------------------------------------------------------------------------

    def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        machine = self._cluster.machine
        self._window.observe(machine.now_ms, self._clock_ms())
        for record in machine.registry.models():
            self._update_backlog(record.model)

    async def stop(self) -> None:
        """End the long polls, and cancel the scheduler's work. The handlers may still be called,
        and raise NotLeader."""
        self.role_changed(False, Term(0))
        self._waiters.close()
        if self._converter is not None:
            await self._converter.stop()
        await self._stop_tasks.ended()

    def sleep_states(self) -> dict[str, SleepState]:
        """By model; empty unless this node leads."""
        return {} if self._leading is None else sleep_states(self._cluster.machine, self._leading.dispatch.sleepers)

    def follow(self, index: Index, effect: Effect) -> None:
        """For coordinator.applier.Applier.subscribe."""
        self.applied((effect,))

    def applied(self, effects: Iterable[Effect]) -> None:
        """Record the state machine's effects, in order, right after each apply."""
        clock_ms = self._clock_ms()
        self._window.observe(self._cluster.machine.now_ms, clock_ms)
        leading = self._leading
        for effect in effects:
            match effect:
                case TaskCompleted():
                    new_rows = max(0, effect.queries - self._counted_rows(effect.job, effect.task))
                    self._window.completed(effect.model, new_rows, effect.at_ms, clock_ms)
                    if leading is not None:
                        leading.task_completed(effect.job, effect.task, effect.node, effect.queries, effect.errors)
                case JobChanged():
                    self._job_changed(effect.job)
                    if leading is not None:
                        leading.job_changed(effect.job, effect.task)
                case ModelChanged(model):
                    self._update_backlog(model)
                    self._waiters.notify(f"model {model}")
                    if leading is not None:
                        leading.model_changed(model)
                case JobsReplaced():
                    # This node does not lead then. A ModelChanged comes for each old and new model.
                    self._waiters.close()
                case RosterChanged():
                    self._waiters.notify("roster")
                    if leading is not None:
                        leading.roster_changed()
                case _:
                    pass  # this service does not need effects of files

    def role_changed(self, is_leader: bool, term: Term) -> None:
        """This node leads in `term` (its no-op is applied), or does not lead any more."""
        old, self._leading = self._leading, None
        if old is not None:
            if is_leader and old.term == term:
                self._leading = old
                return
            self._stop_tasks.begin(old.stop(), "end of the scheduler")
            self._waiters.close()  # waiting calls that need the scheduler must look for the new one
        if is_leader:
            self._leading = SchedulerLeader(
                self._cluster, self._me, term, self._members, self._config, self._machine_ms
            )
            self._leading.dispatch.progress.on_rows = self._count_progress
            self._leading.start()

    def recheck_members(self) -> None:
        """The result of `members` has changed."""
        if self._leading is not None:
            self._leading.recheck_members()

    def member_changed(self, changed: Changed) -> None:
        if self._leading is not None:
            self._leading.member_changed(changed)

    # -- for status --------------------------------------------------------------------------------

    def leading(self) -> SchedulerLeader | None:
        """The scheduler's work; None where this node does not lead."""
        return self._leading

    @property
    def recovering(self) -> bool:
        """Whether this node leads, and has not heard yet from every worker what it holds."""
        return self._leading is not None and self._leading.dispatch.recovering

    @property
    def waiting(self) -> int:
        """How many tasks are at workers; 0 where this node does not lead."""
        return len(self._leading.dispatch.leases) if self._leading is not None else 0

    def excluded(self, *, errors: bool) -> dict[str, str]:
        """Why workers get no tasks, by the workers' names; empty where this node does not lead.
        `errors`: with the last error of each, for admins."""
        return self._leading.excluded(errors=errors) if self._leading is not None else {}

    def unconfined(self) -> dict[str, str]:
        """Why workers have no sandbox, by their names; empty where this node does not lead."""
        leading = self._leading
        return leading.holders.unconfined.by_name(self._cluster.machine.roster) if leading is not None else {}

    def mismatched(self) -> dict[str, list[str]]:
        """The models whose compiled form is turned off, by worker; empty where this node does not
        lead."""
        found = self._leading.holders.mismatched if self._leading is not None else {}
        present = (one for one in self._cluster.machine.roster.nodes() if one.presence == "present")
        return {one.name: found[one.node] for one in present if found.get(one.node)}

    def jobs_wait(self) -> dict[str, str]:
        """Why the oldest jobs are stalled, by model; empty where this node does not lead."""
        if self._leading is None:
            return {}
        machine, found = self._cluster.machine, dict[str, str]()
        work = Work(machine, self._leading.dispatch)
        for record in islice(machine.ledger.unfinished(), JOBS_CHECKED):
            if record.model not in found and not work.leased[record.job]:
                found[record.model] = job_waits_for(machine, record, work)
        return {model: why for model, why in found.items() if why}

    def job_rates(self) -> dict[str, float]:
        """Queries/s of each model's jobs over the last 10 s. Every node knows them."""
        return self._window.rates(self._clock_ms(), self._delay_ms())

    def rates(self) -> dict[str, float]:
        """Queries/s of each model over the last 10 s. Only the leader knows those of requests."""
        rates = self.job_rates()
        if self._leading is not None:
            for model, rate in self._leading.autoscaler.demand.rates(self._clock_ms()).items():
                rates[model] = rates.get(model, 0.0) + rate
        return rates

    # -- inside ------------------------------------------------------------------------------------

    def _clock_ms(self) -> int:
        assert self._loop is not None, "start() comes first"
        return int(self._loop.time() * 1000)

    def _machine_ms(self) -> int:
        return self._window.machine_ms(self._clock_ms())

    def _count_progress(self, model: str, rows: int) -> None:
        self._window.add(model, rows, self._machine_ms())

    def _counted_rows(self, job: str, task: int) -> int:
        """The rows of a split that were counted while it ran."""
        lease = self._leading.dispatch.leases.get((job, task)) if self._leading is not None else None
        return 0 if lease is None else lease.rows

    def _job_changed(self, job: str) -> None:
        record = self._cluster.machine.ledger.find(job)
        if record is not None and not record.digest:
            self._update_backlog(record.model)
        if record is None or record.state in FINISHED:
            self._waiters.notify(f"end of {job}")
        self._waiters.notify(f"job {job}")

    def _update_backlog(self, model: str) -> None:
        machine = self._cluster.machine
        self._window.waiting(model, machine.ledger.pending_rows(model) > 0, machine.now_ms)
