# Models and jobs as users see them, and what they wait for.
#
# Rule 1: The functions are pure. They use the state machine and, where this node leads, the
#         dispatcher. On other nodes, what only the leader knows is missing.
# Rule 2: Every wait has a reason with its numbers. If nothing is waited for, there is no reason.
from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Final

import msgspec

from idunno.base.causes import stored_records
from idunno.base.causes.cause import Why
from idunno.base.ids import NodeId
from idunno.base.text import some_of
from idunno.base.times import iso_time
from idunno.coordinator.state_machine import fitting, job_targets
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import (
    NEVER_SERVED,
    DatasetRun,
    JobRecord,
    ModelRecord,
    NodeRecord,
    WorkerRecord,
    has_one_process,
    may_work,
    target_of,
    versions_of,
)
from idunno.coordinator.state_machine.schema.volumes import VolumeCopy
from idunno.coordinator.state_machine.state.leaps import time_after
from idunno.coordinator.state_machine.state.ledger import FINISHED
from idunno.coordinator.state_machine.state.registry_state import stopped_reason
from idunno.coordinator.views import paused
from idunno.jobs.datasets.spec import DatasetInfo, DatasetSpec
from idunno.scheduler.api import replay as replays
from idunno.scheduler.api.calls import JobInfo, ModelInfo, ModelWorker, TaskCounts, outage_in_words
from idunno.scheduler.core.dispatch.backup_tasks import SLOW_MS
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.queues import PLAN
from idunno.scheduler.state import gpu_room
from idunno.scheduler.state.loaded_models import waits_for_memory

NAMES_SHOWN: Final = 8
SLOW_SHOWN: Final = 3


class Work:
    """The work of the dispatcher's workers, counted once for all rows of a response. Do not hold it
    across awaits."""

    def __init__(self, machine: ClusterStateMachine, dispatch: Dispatch) -> None:
        leases = dispatch.leases.values()
        self.dispatch = dispatch
        self.leased = Counter(lease.head.job for lease in leases if lease.task != PLAN and not lease.ended)
        """How many tasks of each job are at workers. Planning does not count."""
        self.scored = Counter[str]()
        """The scored rows of each job's running splits."""
        for lease in leases:
            self.scored[lease.head.job] += lease.rows
        self.slow = cache(lambda: _slow_tasks(dispatch))
        self.model_waits_for = cache(lambda model, version: _version_waits_for(machine, model, version, dispatch))
        self.waits_for_memory = cache(lambda model, version: waits_for_memory(dispatch, model, version))
        self.all_busy = cache(lambda model: _all_busy(dispatch, model))
        self.awaited = cache(lambda: _names(machine, dispatch.awaited))


def model_info(machine: ClusterStateMachine, record: ModelRecord) -> ModelInfo:
    """One version of a model. For the serving one, `reason` also describes the next version."""
    reasons = [_model_reason(machine, record), describe_next(machine, record)]
    cause = record.failure_cause or stored_records.cause_of_setup("; ".join(record.failures))
    return ModelInfo(
        model=record.model,
        version=record.version,
        state=record.state,
        workers=[
            ModelWorker(machine.roster.name(worker.node), _state(machine, worker), worker.error)
            for worker in sorted(record.workers, key=lambda w: machine.roster.name(w.node))
        ],
        batch_size=record.batch_size,
        weight=record.weight / 1000,
        runtime=record.runtime,
        source=record.source,
        require=list(record.needs.labels),
        device=record.needs.device,
        reason="; ".join(reason for reason in reasons if reason),
        failures=list(record.failures),
        unanswered=cause.reason if record.failures and cause.kind == Why.UNANSWERED_REPLAY else "",
        outage_s=record.outage_ms / 1000 if record.state != "undeployed" else 0.0,
        owner=record.owner,
        created=iso_time(min(one.created_ms for one in (record, *machine.registry.versions(record.model)))),
        updated=iso_time(record.created_ms),
        loading=is_loading(record),
        replay=replays.decode(record.replay),
        one_process=has_one_process(record),
        gpus=record.needs.gpus,
        gpu_memory=record.needs.gpu_memory,
        replicas=gpu_room.replica_infos(machine, record),
        rolling=gpu_room.is_rolling(machine, record),
        causes_outage=gpu_room.causes_outage(machine, record),
        stopped=record.configured.is_stopped,
        sleep_after_s=record.configured.sleep_after,
    )


def is_loading(record: ModelRecord) -> bool:
    """Whether this version is "undeployed" only because its workers are still loading it."""
    pending = any(worker.state == "assigned" for worker in record.workers)
    return record.state == "undeployed" and pending and not record.unloaded_by


def shown_state(record: ModelRecord) -> str:
    return "loading" if is_loading(record) else record.state


def awaited_info(machine: ClusterStateMachine, model: str, version: int) -> ModelInfo:
    """What a caller that waits for this version gets. Released clients take a later version to mean
    that theirs was replaced. Raises NotFound."""
    serving, pending = machine.registry.get(model), machine.registry.pending(model)
    if (rollout := machine.registry.rollout(model)) is not None:
        pending = machine.registry.version(model, rollout.version)
    if pending is not None and pending.version == version:
        return model_info(machine, pending)
    newer = next((one for one in (serving, pending) if one is not None and one.version >= version), None)
    if newer is not None:
        return model_info(machine, newer)
    why = f"it was abandoned: version {serving.version} serves"
    return msgspec.structs.replace(
        model_info(machine, serving),
        version=version,
        state="failed",
        workers=[],
        reason=why,
        failures=[],
        loading=False,
        replay=None,
    )


def versions_that_can_serve(machine: ClusterStateMachine, model: str) -> list[int]:
    """The version that serves, and those to which a rollback may go."""
    return sorted(one.version for one in machine.registry.versions(model) if one.before != NEVER_SERVED)


def describe_next(machine: ClusterStateMachine, serving: ModelRecord) -> str:
    """The status of the version that is to replace this one; "" if there is none."""
    registry, rollout = machine.registry, machine.registry.rollout(serving.model)
    pending = registry.version(serving.model, rollout.version) if rollout else registry.pending(serving.model)
    if pending is None or pending.version == serving.version:
        return ""
    if why := _no_fit(machine, pending):
        return f"version {pending.version} cannot run, because {why}"
    if rollout is not None and pending.state == "deployed":
        how = f"with {rollout.percent} % of the requests" if rollout.percent else "as a shadow"
        how += " under a rule: see `idunno models" if rollout.rule else ": see `idunno app show"
        return f"version {pending.version} is being rolled out {how} {serving.model}`"
    if pending.state == "failed":
        return f"version {pending.version} failed: {_model_reason(machine, pending)}"
    return f"version {pending.version} is being set up: {gpu_room.why_short(machine, pending) or pending.reason}"


def _no_fit(machine: ClusterStateMachine, record: ModelRecord) -> str:
    if why := fitting.why_volume_is_away(machine, record.model):
        return why
    if record.state == "failed":
        return ""
    return fitting.why_none(machine.roster, record) or gpu_room.why_all_reserved(machine, record)


def _model_reason(machine: ClusterStateMachine, record: ModelRecord) -> str:
    """The state machine's reason. For a failed model: the workers' errors, each once."""
    if not record.unloaded_by and (why := _no_fit(machine, record)):
        return why
    if not record.unloaded_by and (why := gpu_room.describe_replicas(machine, record)):
        return why
    volume = machine.volumes.find(record.model)
    if volume is not None and volume.move_error and record.state == "undeployed" and not record.workers:
        return f"{record.reason}; its volume could not be moved: see `idunno volume show {record.model}`"
    if record.state != "failed" or not record.failures:
        needs_workers = record.state == "undeployed" and not record.workers
        paused_names = [
            one.name for one in machine.roster.nodes() if needs_workers and not may_work(one, machine.now_ms)
        ]
        return record.reason + (
            f"; paused nodes get no models: {some_of(paused_names, NAMES_SHOWN)}" if paused_names else ""
        )
    serving = machine.registry.get(record.model)
    still = f", so version {serving.version} still serves" if serving.version != record.version else ""
    if still and serving.needs.gpus and (serving.state != "deployed" or gpu_room.is_displaced(machine, serving)):
        still = f", so version {serving.version} starts again"
    details = (failure.partition(": ") for failure in record.failures)
    outage = f"; {outage_in_words(record.outage_ms / 1000)}" if record.outage_ms else ""
    has_run = record.failure_cause is None or record.failure_cause.kind != Why.NO_ROOM_TO_START
    may_have_written = has_run and machine.has_volume(record.model)
    if still and may_have_written:
        outage += f"; if it has changed the app's files, {_way_back(record, volume.copies if volume else ())}"
    elif may_have_written and record.before == NEVER_SERVED and record.version > 1:
        outage += f"; if an earlier attempt has filled its volume wrongly, run `idunno volume delete {record.model}`"
    return f"no worker could set it up{still}: {_group_by_status((name, error) for name, _, error in details)}{outage}"


def _way_back(failed: ModelRecord, copies: Sequence[VolumeCopy]) -> str:
    """A copy is named only while no later one has other writes than the failed version's."""
    last = next((one for one in copies if one.version != failed.version), None)
    if last is None or not last.precedes_rollout:
        return f"`idunno volume show {failed.model}` lists a copy from before"
    return f"`idunno volume restore {failed.model} --copy {last.number}` brings back those from before"


def _group_by_status(statuses: Iterable[tuple[str, str]]) -> str:
    """`n1, n2: loading; n3: away (failed)`: nodes with the same status are named together."""
    names: dict[str, list[str]] = {}
    for name, status in statuses:
        group = names.setdefault(status, [])
        if name not in group:
            group.append(name)
    return "; ".join(f"{some_of(group, NAMES_SHOWN)}: {status}" for status, group in list(names.items())[:NAMES_SHOWN])


def _state(machine: ClusterStateMachine, worker: WorkerRecord) -> str:
    """assigned | ready | failed | away. Away: it is assigned, but its node is not present."""
    found = machine.roster.find(worker.node)
    away = found is None or found.presence != "present"
    return "away" if away and worker.state != "failed" else worker.state


def job_info(machine: ClusterStateMachine, record: JobRecord, work: Work | None, now_ms: int) -> JobInfo:
    """`work`: the dispatcher's at the leader, None elsewhere. `now_ms`: state machine time."""
    counts = machine.ledger.counts(record.job)
    finished = record.state in FINISHED
    waiting = min(counts.ready, work.leased[record.job]) if work is not None and not finished else 0
    rows, done, errors = row_counts(machine, record)
    if work is not None and not finished:
        done += min(work.scored[record.job], max(0, rows - done))
    return JobInfo(
        job=record.job,
        client=record.client,
        model=target_of(record),
        state=record.state,
        queries=rows,
        done=done,
        errors=errors,
        tasks=TaskCounts(counts.ready - waiting, waiting, counts.success, counts.failed),
        submitted=iso_time(record.submitted_ms),
        finished=iso_time(record.finished_ms) if finished else None,
        seconds=max(0, (record.finished_ms if finished else now_ms) - record.submitted_ms) / 1000,
        reason=record.reason if finished else job_waits_for(machine, record, work),
        note="; ".join(filter(None, (job_targets.note_of(machine, record), record.note))),
        is_request=bool(record.digest),
        stored_bytes=machine.namespace.usage.of_job(record.job),
        dataset=None if record.dataset is None else dataset_info(record.dataset),
        kept_until=iso_time(time_after(machine.leaps, record.finished_ms, record.kept_ms))
        if finished and record.kept_ms
        else None,
    )


def row_counts(machine: ClusterStateMachine, record: JobRecord) -> tuple[int, int, int]:
    """All rows of the job, the processed ones, and those of them with an error."""
    if (run := record.dataset) is not None:
        return run.rows, run.rows_done, run.row_errors
    counts = machine.ledger.counts(record.job)
    return record.queries, counts.done + counts.errors, counts.errors


def dataset_info(run: DatasetRun) -> DatasetInfo:
    spec = msgspec.json.decode(run.spec, type=DatasetSpec)
    return DatasetInfo(
        input=spec.input,
        output=spec.output,
        files=run.files,
        files_done=run.files_done,
        schedule=run.schedule,
        dry_run=spec.dry_run,
    )


def job_waits_for(machine: ClusterStateMachine, record: JobRecord, work: Work | None) -> str:
    """Why the job is stalled or slow; "" when its workers are about to finish."""
    if record.state in FINISHED:
        return ""
    if record.digest:
        return f"it is a durable request, and is waiting for the response of {record.model}"
    model = machine.registry.find(record.model)
    if model is None:
        return f"model {record.model} is no longer deployed"
    if work is None:
        return _version_waits_for(machine, record.model, record.model_version, None) or (
            "planning" if record.state == "planning" else ""
        )
    dispatch, leased = work.dispatch, work.leased[record.job]
    task = dispatch.leases.get((record.job, PLAN))
    if task is not None:
        step = "counting the input's rows" if record.dataset is None else "listing, sampling and splitting the input"
        return f"planning: {machine.roster.name(task.node)} is {step}"
    if record.dataset is not None and (task := dispatch.leases.get((record.job, record.queries - 1))) is not None:
        return f"committing: {machine.roster.name(task.node)} is checking the parts and writing the manifest"
    ready = dispatch.queues.ready_of_job(record.job)
    if dispatch.recovering and ready:
        return f"recovering: the new scheduler is waiting for {work.awaited()} to report their tasks"
    if not leased and (why := _models_wait_for(machine, record, work)):
        return why
    if not ready and leased:
        return "; ".join(work.slow().get(record.job, [])[:SLOW_SHOWN])
    if not ready:
        return "the end of a lost attempt is being written" if record.state == "running" else ""
    if busy := work.waits_for_memory(record.model, record.model_version) or work.all_busy(record.model):
        if not leased and (before := dispatch.queues.job_before(record.job)):
            return f"it comes after job {before} of the same client; {busy}"
        return f"planning: {busy}" if record.state == "planning" else busy
    if not leased and (failed_on := dispatch.queues.failed_on(record.job)):
        what = "planning" if record.state == "planning" else "what is left"
        return f"{what} failed on {_names(machine, failed_on)}, and waits for another worker of {record.model}"
    return "planning: the input's rows are counted next" if record.state == "planning" else ""


def _models_wait_for(machine: ClusterStateMachine, record: JobRecord, work: Work) -> str:
    versions = versions_of(record)
    why = next(filter(None, (work.model_waits_for(*key) for key in versions)), "")
    if why or len(versions) == 1 or any(worker.has_ready(versions) for worker in work.dispatch.workers.values()):
        return why
    records = [found for key in versions if (found := machine.registry.version(*key))]
    if why := fitting.why_not_together(machine.roster, records, now=True):
        return why
    return f"no worker has all of {some_of(list(dict(versions)), NAMES_SHOWN)} ready: see `idunno models`"


def _slow_tasks(dispatch: Dispatch) -> dict[str, list[str]]:
    """By job: a sentence about each task that a worker has computed or queued for long, the longest
    first."""
    found = []
    for worker in dispatch.workers.values():
        for lease in worker.leases.values():
            if (ms := lease.computing_ms(worker.polled_ms)) >= SLOW_MS:
                found.append((ms, lease.head.job, f"{worker.name} has computed {lease.label} for {ms // 1000} s"))
            elif (ms := lease.queued_ms) >= SLOW_MS:
                found.append((ms, lease.head.job, f"{lease.label} has waited at {worker.name} for {ms // 1000} s"))
    details: dict[str, list[str]] = {}
    for _, job, sentence in sorted(found, reverse=True):
        details.setdefault(job, []).append(sentence)
    return details


def _all_busy(dispatch: Dispatch, model: str) -> str:
    """A sentence if all slots of the model's workers are busy, naming the other models; else ""."""
    able = [worker for worker in dispatch.workers.values() if model in worker.ready]
    if not able or any(len(worker.leases) < worker.slots for worker in able):
        return ""
    others = sorted({lease.head.model for worker in able for lease in worker.leases.values()} - {model})
    beside = f", also with {', '.join(others[:NAMES_SHOWN])}" if others else ""
    if len(able) == 1:
        return f"the only worker of {model} is busy{beside}"
    return f"all {len(able)} workers of {model} are busy{beside}"


def _version_waits_for(machine: ClusterStateMachine, model: str, version: int, dispatch: Dispatch | None) -> str:
    """Why the jobs of that version are stalled; "" when its workers are ready."""
    record = machine.registry.version(model, version)
    return model_waits_for(machine, record or machine.registry.get(model), dispatch)


def model_waits_for(machine: ClusterStateMachine, record: ModelRecord, dispatch: Dispatch | None) -> str:
    """Why this version of the model does not run now; "" when it does."""
    if record.configured.is_stopped:
        return f"model {record.model} does not run, because {stopped_reason(record)}"
    if why := _no_fit(machine, record):
        return f"model {record.model} cannot run, because {why}"
    workers = sorted(record.workers, key=lambda w: machine.roster.name(w.node))
    ready = sum(1 for w in workers if w.state == "ready")
    if record.state != "deployed" and not (record.unloaded_by and ready):
        unready = ((machine.roster.name(w.node), w) for w in workers if w.state != "ready")
        detail = _group_by_status((name, w.error or _node_status(machine, w.node, w.state)) for name, w in unready)
        state = "has failed" if record.state == "failed" else f"is {shown_state(record)}"
        details = detail or _model_reason(machine, record)
        if record.state == "failed" and record.before != NEVER_SERVED and not record.denied:
            details += f"; it is retried every minute, or now with `idunno restart {record.model}`"
        return f"model {record.model} {state}: {ready} of {len(workers)} workers ready; {details}"
    if dispatch is not None and not any(
        record.version in w.ready.get(record.model, ()) for w in dispatch.workers.values()
    ):
        detail = _group_by_status(
            (machine.roster.name(w.node), w.error or _load_status(machine, w.node, dispatch)) for w in workers
        )
        if any(record.version in w.loaded.get(record.model, ()) for w in dispatch.workers.values()):
            return f"every worker that has model {record.model} loaded is paused: {detail}"
        return f"no worker has model {record.model} loaded: {detail or 'none is assigned'}"
    return ""


def _node_status(machine: ClusterStateMachine, node: NodeId, state: str) -> str:
    found = machine.roster.find(node)
    if found is None or found.presence != "present":
        return f"away ({found.presence if found is not None else 'not in the roster'})"
    return "loading" if state == "assigned" else state


def describe_pause(machine: ClusterStateMachine, dispatch: Dispatch, node: NodeRecord) -> str:
    """Why the node gets no tasks, if it is paused; "" when it is not."""
    text = paused(node, machine.now_ms) if node.node in dispatch.paused else ""
    return f"paused {text}" if text else ""


def _load_status(machine: ClusterStateMachine, node: NodeId, dispatch: Dispatch) -> str:
    found = machine.roster.find(node)
    if found is None or found.presence != "present":
        return _node_status(machine, node, "")
    if why := describe_pause(machine, dispatch, found):
        return why
    return "loading" if node in dispatch.workers else "not heard from since this scheduler began"


def _names(machine: ClusterStateMachine, nodes: Iterable[NodeId]) -> str:
    return some_of(sorted(machine.roster.name(node) for node in nodes), NAMES_SHOWN)


def why_not_called(machine: ClusterStateMachine, model: str, *, is_awaited: bool) -> str:
    """Why an application that names the model cannot call it until somebody acts; "": it can."""
    record = machine.registry.find(model)
    if record is None:
        return f"{model} is not deployed"
    if is_awaited:
        return f"{model} was undeployed, and a model of {record.owner} has taken the name"
    return f"{model} is undeployed: {record.reason}" if record.unloaded_by else ""
