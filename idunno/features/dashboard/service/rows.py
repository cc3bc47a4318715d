# The dashboard's rows of members, models, applications and jobs, from the local state machine and
# the nodes' reports.
#
# Rule 1: nothing here needs a scheduler or a quorum.
# Rule 2: this runs each second while a page is open, so values derived from a record alone are
#         cached until the record changes.
from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import islice
from typing import Final

import msgspec

from idunno.base.ids import APPLICATION_PREFIX, NodeId
from idunno.coordinator.api import Attention, Member
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.applications import StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.names import tracking_name
from idunno.coordinator.state_machine.schema.records import JobRecord, ModelRecord, deployer_of, target_of
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.features.dashboard.core.snapshot import (
    ApplicationRow,
    FailureRow,
    JobRow,
    MemberRow,
    ModelRow,
    Shortfall,
    VersionRow,
)
from idunno.features.dashboard.core.traffic import Traffic, together
from idunno.features.dashboard.service.datasets import dataset_row, shown_runs
from idunno.features.dashboard.service.vitals import Vitals
from idunno.features.footprints.core import worker_disks
from idunno.features.schedules.api import ScheduleInfo
from idunno.formats import ensembles
from idunno.gateway.inference.core.stats import BOUNDS_S
from idunno.membership.core.messages import State
from idunno.membership.core.ring import Ring
from idunno.node.services.attention import shortened
from idunno.scheduler.state.sleep import SleepState
from idunno.scheduler.state.views import job_waits_for, model_info, row_counts, shown_state
from idunno.sdfs.core.api import RepairResponse

JOBS_MAX: Final = 50
"""The limit on the newest jobs, and on the oldest unfinished ones."""
TASKS_READ_MAX: Final = 2_000
"""The tasks read per job to find failure reasons."""
FAILURES_S: Final = 10.0
"""How long the failures of a running job are cached."""
REASONS_MAX: Final = 5
_NOT_KNOWN_TO_SLEEP: Final = SleepState()


class Rows:
    """`vitals` is keyed by node name."""

    def __init__(self, machine: ClusterStateMachine) -> None:
        self._machine = machine
        self._models: dict[str, tuple[object, ModelRow]] = {}  # each with its cache key
        self._failures: dict[str, tuple[object, list[FailureRow]]] = {}

    def members(
        self,
        members: Sequence[Member],
        since: Mapping[str, float],
        vitals: Mapping[str, Vitals],
        models: list[ModelRow],
    ) -> list[MemberRow]:
        watches = _watches(tuple((member.id, member.name) for member in members if member.state == "active"))
        held = defaultdict(list)
        for model in models:
            for worker in model.workers:
                held[worker].append(model.model)
        rows = []
        for member in members:
            row = MemberRow(
                name=member.name,
                address=member.address,
                http=member.http.partition(" ")[0],
                state=member.state,
                since=since.get(member.name, 0.0),
                role=member.role,
                version=member.version,
                zone=member.zone,
                labels=member.labels,
                devices=member.devices,
                gpus=member.gpus,
                containers=_containers(member),
                paused=member.paused,
                watches=watches.get(member.name, []),
                models=held[member.name],
            )
            if (reported := vitals.get(member.name)) is not None:
                row = msgspec.structs.replace(
                    row, load=reported.load, cores=reported.cores, memory=reported.memory, disk=reported.disk
                )
            rows.append(row)
        return rows

    def models(
        self,
        members: Sequence[Member],
        vitals: Mapping[str, Vitals],
        rates: Mapping[str, float],
        differs: Mapping[str, str],
        problems: Sequence[Attention],
    ) -> list[ModelRow]:
        """`rates`: those of jobs."""
        machine, rows = self._machine, []
        loaded = defaultdict[str, list[str]](list)
        issues = defaultdict[str, list[Attention]](list)
        traffic = defaultdict[str, list[Traffic]](list)  # each node's last seconds
        minutes = defaultdict[str, list[Traffic]](list)  # each node's last minute
        waiting, memory, restarts = Counter[str](), Counter[str](), Counter[str]()
        for problem in problems:
            issues[problem.model].append(problem)
        for name, reported in vitals.items():
            waiting.update(reported.waiting)
            for model in reported.loaded:
                loaded[model].append(name)
            for model, part in reported.traffic.items():
                traffic[model].append(part)
            for model, part in reported.minute.items():
                minutes[model].append(part)
            for model, usage in reported.usage.items():
                memory[model] += usage.memory_bytes
                restarts[model] += usage.restarts
        sleep = {model: state for reported in vitals.values() for model, state in reported.sleep.items()}
        active = {member.name for member in members if member.state == "active"}
        known, self._models = self._models, {}
        for record in machine.registry.models():
            model = record.model
            cache_key = machine.registry.versions(model), active
            kept = known.get(model)
            kept = self._models[model] = (
                kept if kept and kept[0] == cache_key else (cache_key, self._model(record, active))
            )
            parts = traffic.get(model)
            online = together(minutes[model]) if model in minutes else None
            target = machine.registry.rollback_target(model)
            sleeping = sleep.get(model, _NOT_KNOWN_TO_SLEEP)
            rows.append(
                msgspec.structs.replace(
                    kept[1],
                    co_owners=machine.shares.co_owners(MODEL, model, record.owner),
                    loaded=loaded[model],
                    rate=round(rates.get(model, 0.0) + sum(part.per_s(part.rows) for part in parts or ()), 1),
                    median=online.percentile_s(0.5, BOUNDS_S) if online else None,
                    p99=online.percentile_s(0.99, BOUNDS_S) if online else None,
                    requests=online.requests if online else 0,
                    error_rate=online.faults / max(1, online.requests - online.rejected) if online else None,
                    rejected=online.rejected if online else 0,
                    memory=memory.get(model),
                    stored=machine.namespace.usage.models.bytes_of(model),
                    stored_shared=machine.namespace.usage.models.shared_bytes_of(model),
                    on_workers=sum(worker_disks(machine, model).values()),
                    restarts=restarts[model],
                    problems=shortened(issues[model]) if model in issues else [],
                    rollback_to=target if target > 0 and machine.registry.version(model, target) else 0,
                    waiting=machine.ledger.pending_rows(model) + waiting[model],
                    queries_done=machine.registry.rows_done(model),
                    takes_images=any(vitals[name].loaded[model] for name in loaded[model]),
                    differs=differs.get(model, ""),
                    asleep=sleeping.asleep,
                    wake_s=sleeping.wake_s,
                    why_awake=sleeping.why_awake,
                )
            )
        return rows

    def _model(self, record: ModelRecord, active: set[str]) -> ModelRow:
        registry, info = self._machine.registry, model_info(self._machine, record)
        coming = registry.pending(record.model)
        return ModelRow(
            model=record.model,
            version=record.version,
            state=shown_state(record),
            why=info.reason,
            owner=record.owner,
            runtime=record.runtime,
            weight=info.weight,
            batch_size=record.batch_size,
            stopped=info.stopped,
            sleep_after_s=info.sleep_after_s,
            workers=[worker.node for worker in info.workers if worker.state == "ready" and worker.node in active],
            versions=[
                VersionRow(
                    one.version,
                    one.created_ms / 1000,
                    shown_state(one) if one in (record, coming) or one.state == "failed" else "kept",
                    deployer_of(one),
                )
                for one in sorted(registry.versions(record.model), key=lambda one: -one.version)
            ],
        )

    def applications(self, vitals: Mapping[str, Vitals]) -> list[ApplicationRow]:
        rows = []
        for record in sorted(self._machine.applications.each(), key=lambda record: record.name):
            parts = [reported.traffic.get(APPLICATION_PREFIX + record.name) for reported in vitals.values()]
            rate = sum(part.per_s(part.rows) for part in parts if part is not None)
            tracked = self._machine.namespace.find(tracking_name(APPLICATION_PREFIX + record.name)) is not None
            rows.append(
                ApplicationRow(record.name, [_stage(stage) for stage in record.stages], round(rate, 1), tracked=tracked)
            )
        return rows

    def jobs_and_runs(
        self, rates: Mapping[str, float], schedules: Sequence[ScheduleInfo], now_s: float
    ) -> tuple[list[JobRow], list[JobRow]]:
        """The jobs of all kinds, and the dataset jobs."""
        ledger = self._machine.ledger
        jobs = {record.job: record for record in islice(ledger.unfinished(), JOBS_MAX)}
        jobs.update((job, ledger.job(job)) for job in ledger.newest(JOBS_MAX))
        runs = {record.job: record for record in shown_runs(ledger, schedules)}
        records = jobs | runs
        self._failures = {job: kept for job, kept in self._failures.items() if job in records}
        running = Counter(record.model for record in records.values() if record.state == "running")
        ordered = sorted(records.values(), key=lambda record: (bool(record.finished_ms), -record.submitted_ms))
        rows = [self._job(one, rates.get(one.model, 0.0) / max(1, running[one.model]), now_s) for one in ordered]
        return [row for row in rows if row.job in jobs], [row for row in rows if row.job in runs]

    def _job(self, record: JobRecord, rate: float, now_s: float) -> JobRow:
        rows, done, errors = row_counts(self._machine, record)
        mean = done / max(1.0, (record.finished_ms / 1000 or now_s) - record.submitted_ms / 1000)
        # A rate is averaged over ten seconds, even if the job has run for less.
        rate = max(rate, mean) if rate and done else 0.0
        return JobRow(
            job=record.job,
            client=record.client,
            model=target_of(record),
            state=record.state,
            reason=(record.reason if record.finished_ms else job_waits_for(self._machine, record, None))[:500],
            queries=rows,
            done=done,
            errors=errors,
            submitted=record.submitted_ms / 1000,
            finished=record.finished_ms / 1000 or None,
            seconds_left=round(max(0, rows - done) / rate) if rate and record.state == "running" else None,
            failures=self._failures_of(record, now_s),
            rate=round(mean if record.finished_ms else rate, 1),
            dataset=dataset_row(record.dataset) if record.dataset else None,
        )

    def _failures_of(self, record: JobRecord, now_s: float) -> list[FailureRow]:
        cache_key = record.finished_ms or now_s // FAILURES_S
        kept = self._failures.get(record.job)
        if kept is None or kept[0] != cache_key:
            counts, examples = Counter[str](), dict[str, str]()
            for task in islice(self._machine.ledger.tasks(record.job), TASKS_READ_MAX):
                for attempt in task.attempts:
                    counts[attempt.error[:300]] += 1
                    where = f"task {task.task} on {self._machine.roster.name(attempt.node)}"
                    examples.setdefault(attempt.error[:300], where)
            rows = [FailureRow(reason, count, examples[reason]) for reason, count in counts.most_common(REASONS_MAX)]
            kept = self._failures[record.job] = cache_key, rows
        return kept[1]


def shortfall(repair: RepairResponse) -> Shortfall:
    return Shortfall(
        blocks=repair.blocks,
        lost=repair.lost_blocks,
        is_repairing=bool(repair.bytes or repair.running),
        seconds=None if repair.seconds is None else round(repair.seconds + repair.begins_s),
        away={one.node: one.blocks for one in repair.nodes if one.presence != "present"},
        full=[one.node for one in repair.nodes if one.problem],
    )


@lru_cache(maxsize=1)
def _watches(active: tuple[tuple[NodeId, str], ...]) -> dict[str, list[str]]:
    """The members that each member monitors, by name."""
    names, found = dict(active), {}
    for node, name in active:
        ring = Ring(node)
        ring.ids = sorted(names.keys() - {node})
        found[name] = [names[other] for other in ring.watched(lambda _: State.ACTIVE)[0]]
    return found


def _stage(stage: StageRecord) -> str:
    weights = sum(variant.weight for variant in stage.variants if not variant.shadow)

    def describe(variant: VariantRecord) -> str:
        name = f"{variant.model} v{variant.version}" if variant.version else variant.model
        if variant.shadow:
            return f"{name} (shadow)"
        if variant.when:
            return f"{name} for {variant.when}"
        return f"{name} {variant.weight / weights:.0%}" if stage.mode == "split" and variant.weight < weights else name

    if stage.mode in ensembles.MODES:
        factors = (f" (weight {float(weight):g})" for weight in stage.weights)
        return f"{stage.mode} of " + ", ".join(describe(variant) + next(factors, "") for variant in stage.variants)
    return (" and " if stage.mode == "join" else ", ").join(map(describe, stage.variants))


def _containers(member: Member) -> str:
    if member.containers in ("admins", "all"):
        return f"for {member.containers}, {member.architecture}"
    return member.why_no_containers or member.containers
