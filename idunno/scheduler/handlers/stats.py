# Handlers for statistics: rates, times, assignments and `explain`.
from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import chain

from idunno.base.errors import NotFound
from idunno.base.ids import NodeId, begun_by
from idunno.base.latency import mean_s, percentile_s, std_s
from idunno.base.times import iso_time
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.reading import HIDDEN, has_private_errors, waits_on_private_error
from idunno.coordinator.state_machine.schema.records import NodeRecord, target_of
from idunno.coordinator.views import paused
from idunno.scheduler.api.calls import (
    ASSIGNMENTS,
    EXPLAIN,
    JOB_ID_CHARS,
    RATES,
    TIMES,
    Assignments,
    ByModel,
    Decision,
    Explain,
    Explanation,
    ListAssignments,
    ModelRate,
    Rates,
    Times,
    Turns,
    WorkerRow,
)
from idunno.scheduler.core.common.paging import page
from idunno.scheduler.core.common.rates import Comparison, RateWindow
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.queues import PLAN
from idunno.scheduler.core.dispatch.turn_length import fair_window_ms
from idunno.scheduler.handlers.base import Handlers
from idunno.scheduler.handlers.jobs import job_ids, owned
from idunno.scheduler.leader.leader import SchedulerLeader
from idunno.scheduler.state.loaded_models import loaded_on, waits_for_memory
from idunno.scheduler.state.views import Work, describe_next, describe_pause, job_waits_for, model_info, model_waits_for
from idunno.wire.calls import Actor, Call, Empty, Registrar, Role


@dataclass
class StatsCalls(Handlers):
    """The handlers for statistics."""

    _window: RateWindow
    _clock_ms: Callable[[], int]

    def register(self, registrar: Registrar) -> None:
        self._register_at_leader(registrar, RATES, self.rates)
        self._register_at_leader(registrar, TIMES, self.times)
        self._register_at_leader(registrar, ASSIGNMENTS, self.assignments)
        self._register_at_leader(registrar, EXPLAIN, self.explain)

    async def rates(self, call: Call[Empty], timeout_s: float) -> Rates:
        machine = await self._cluster.read(timeout_s)
        leading, now_ms = self._require_leader(), self._clock_ms()
        compared, demand = self._compare(machine, leading), leading.autoscaler.demand
        of_jobs = self._window.rates(now_ms) | compared.rates
        of_requests, queued = demand.rates(now_ms), demand.waiting(now_ms)
        rows = [
            ModelRate(
                model=record.model,
                rate=of_jobs.get(record.model, 0.0) + of_requests.get(record.model, 0.0),
                queries_done=leading.counts.queries_done(record.model),
                workers=sum(1 for worker in model_info(machine, record).workers if worker.state == "ready"),
                waiting=machine.ledger.pending_rows(record.model) + queued[record.model],
            )
            for record in machine.registry.models()
        ]
        return Rates(rows, compared.spread, compared.window_ms / 1000, _turns(leading.dispatch))

    def _compare(self, machine: ClusterStateMachine, leading: SchedulerLeader) -> Comparison:
        weights = {record.model: record.weight for record in machine.registry.models()}
        return self._window.compare(
            weights,
            self._clock_ms(),
            take_turns=bool(leading.dispatch.switching.taking_turns())
            or any(lease.head.is_dataset for lease in leading.dispatch.leases.values()),
            group=lambda model: machine.registry.get(model).needs,
        )

    async def times(self, call: Call[ByModel], timeout_s: float) -> Times:
        model = (await self._cluster.read(timeout_s)).registry.get(call.request.model).model
        timing = self._require_leader().counts.timing(model)
        return Times(
            model=model,
            count=timing.count,
            mean=mean_s(timing),
            std=std_s(timing),
            median=percentile_s(timing, 500),
            p90=percentile_s(timing, 900),
            p95=percentile_s(timing, 950),
            p99=percentile_s(timing, 990),
        )

    async def assignments(self, call: Call[ListAssignments], timeout_s: float) -> Assignments:
        after = call.request.after
        machine = await self._cluster.read(timeout_s)
        leading = self._require_leader()
        nodes = sorted((r for r in machine.roster.nodes() if r.name > after), key=lambda record: record.name)
        return Assignments(*page(self._row(machine, leading, record) for record in nodes))

    def _row(self, machine: ClusterStateMachine, leading: SchedulerLeader, record: NodeRecord) -> WorkerRow:
        worker = leading.dispatch.workers.get(record.node)
        seen = leading.dispatch.switching.loaded_view(record.node)
        task = since = None
        if worker is not None and worker.leases:
            lease = min(worker.leases.values(), key=lambda lease: lease.since_ms)
            task = f"{lease.head.job}/{'planning' if lease.task == PLAN else lease.task}"
            now_ms = self._clock_ms()
            since = iso_time(self._window.machine_ms(now_ms) - (now_ms - lease.since_ms))
        return WorkerRow(
            node=record.name,
            role="scheduler" if record.node == leading.me else "worker",
            models=sorted(worker.loaded) if worker is not None else [],
            loaded=loaded_on(leading.dispatch, record.node),
            memory_used=seen.used if seen is not None else 0,
            memory=seen.memory if seen is not None else 0,
            task=task,
            since=since,
            state="active" if record.presence == "present" else record.presence,
            paused=paused(record, machine.now_ms) if record.node in leading.dispatch.paused else "",
        )

    async def explain(self, call: Call[Explain], timeout_s: float) -> Explanation:
        what, actor = call.request.what, call.actor
        machine = await self._cluster.read(timeout_s)
        leading = self._require_leader()
        key, waits_for = subject(machine, leading.dispatch, what, actor, self._compare(machine, leading).spread)
        job = machine.ledger.find(key)
        if waits_for and (waits_on_private_error if job else has_private_errors)(machine, actor, key):
            waits_for = HIDDEN.format(target_of(job) if job else key)
        # Errors about a node or model may hold other users' data; those of one's job do not.
        errors = actor.may(Role.ADMIN) or job is not None
        rows = [
            Decision(
                iso_time(d.at_ms),
                " ".join(_name(machine, one) for one in d.about),
                f"{d.why}; the error: {d.error}" if errors and d.error else d.why,
                d.times,
            )
            for d in leading.decisions.about(key)
        ]
        return Explanation(what, waits_for, rows, sum(one.get(key, 0) for one in leading.holders.restarts.values()))


def _turns(dispatch: Dispatch) -> Turns | None:
    loads_ms = dispatch.switching.taking_turns()
    if not loads_ms:
        return None
    total_ms = sum(loads_ms.values())
    return Turns(sorted(loads_ms), total_ms / 1000, fair_window_ms(total_ms, len(loads_ms)) / 1000)


def _name(machine: ClusterStateMachine, key: str) -> str:
    """The name if `key` is a node's id. Models and jobs are known by their keys."""
    return machine.roster.name(NodeId(key))


def subject(
    machine: ClusterStateMachine, dispatch: Dispatch, what: str, actor: Actor, spread: float = 0.0
) -> tuple[str, str]:
    """The key of decisions about a job, model or node, and what it waits for.

    Raises NotFound, PermissionDenied, InvalidArgument when several ids begin with `what`.
    """
    if machine.ledger.find(what) is not None:
        record = owned(machine, what, actor)
        return what, job_waits_for(machine, record, Work(machine, dispatch)) or (
            record.reason if record.finished_ms else ""
        )
    model = machine.registry.find(what)
    if model is not None:
        why = model_waits_for(machine, model, dispatch) or waits_for_memory(dispatch, what, model.version, spread)
        busy = Work(machine, dispatch).all_busy(what) if machine.ledger.pending_rows(what) else ""
        return what, why or describe_next(machine, model) or busy
    try:
        node = machine.roster.resolve(what)
    except NotFound:
        if what in machine.applications:
            raise NotFound(f"{what} is an application: explain one of the models in `idunno app show {what}`") from None
        nodes = (node.node for node in machine.roster.nodes())
        begun = begun_by(what, chain(job_ids(machine, actor), nodes), "id") if len(what) < JOB_ID_CHARS else None
        if begun is not None:
            return subject(machine, dispatch, begun, actor)
        raise NotFound(
            f"there is no job, model or node {what[:80]!r}; see `idunno jobs`, `models`, `members`"
        ) from None
    return node.node, node_waits_for(machine, dispatch, node)


def node_waits_for(machine: ClusterStateMachine, dispatch: Dispatch, node: NodeRecord) -> str:
    if node.presence != "present":
        return f"{node.presence} since {iso_time(node.since_ms)}: {node.reason}"
    worker = dispatch.workers.get(node.node)
    if why := describe_pause(machine, dispatch, node):
        left = len(worker.leases) if worker is not None else 0
        return f"{why}; tasks that it still has: {left}" if left else why
    states = {
        model.model: assigned.state
        for model in machine.registry.models()
        for assigned in model.workers
        if assigned.node == node.node
    }
    if worker is None:
        return "it has not asked this scheduler for tasks yet" if states else "no model is assigned to it"
    loading = sorted(model for model, state in states.items() if state != "failed" and model not in worker.loaded)
    if loading:
        return f"loading {', '.join(loading)}"
    if not worker.leases:
        excluded = [one.model or "any model" for one in dispatch.verdicts.excluded() if one.node == node.node]
        if excluded:
            return f"excluded: tasks of {', '.join(excluded)} fail on it, so it is only retried occasionally"
        ready = sum(dispatch.queues.ready_of_model(model) for model in worker.ready)
        failed = sorted(model for model, state in states.items() if state == "failed")
        if failed and not ready:
            return f"idle: it could not set up {', '.join(failed)}, see `idunno explain {failed[0]}`"
        return f"tasks that it can take next: {ready}" if ready else "idle: there are no tasks for its models"
    return ""
