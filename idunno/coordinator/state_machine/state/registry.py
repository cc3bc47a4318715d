# The models: versions, settings, the workers assigned to
# them, and whether they serve.
#
# Rule 1: Whether a model serves follows from its record alone (`judge`). It is computed after every
#         change of the model's workers.
# Rule 2: The versions of a model only rise, also after an undeploy, because workers cache by
#         (model, version). When there are too many names, the model that was undeployed longest ago
#         is forgotten. New models then begin above its versions.
# Rule 3: A new version is set up beside the one that serves. The command that makes it `deployed`
#         also lets it serve, so there is no state in between. Up to state machine version 4 a
#         deploy replaces the old version at once, and unfinished jobs go on with the new one.
# Rule 4: A version stays while an unfinished job belongs to it, or an application names it. Of the
#         others the last ones that have served stay, for a rollback. One that never served goes
#         with the next deploy.
# Rule 5: A canary or shadow stands beside the one that serves until it is promoted. A rollback or
#         the next deploy gives it up.
# Rule 6: Every method either raises and has changed nothing, or has done all of it.
from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

import msgspec

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, NotFound, NotReady
from idunno.base.ids import NodeId, check_label
from idunno.base.latency import Timing, TimingTotal
from idunno.coordinator.state_machine.schema.commands import (
    Configure,
    Deploy,
    Promote,
    ReportWorker,
    Rollback,
    SetLoaded,
)
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED, ModelRecord, Record, WorkerRecord, not_after
from idunno.coordinator.state_machine.schema.results import Done, ModelResult
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.coordinator.state_machine.state.namespace import Namespace

MODELS_MAX: Final = 10_000
MODEL_FILES_MAX: Final = 1_000
OUTAGE_MS_MAX: Final = 1 << 40  # so that the sum can always be encoded
FAILURES_KEPT: Final = 16
FAILURES_ALLOWED: Final = 3
"""This many workers may fail to set a model up before the model counts as failed, because one or
two workers may be out of order."""
DEPLOYS_REMEMBERED: Final = 8
VERSIONS_KEPT: Final = 10
"""Of one model, with the one that serves and the one that is being set up."""
BATCH_SIZE_MAX: Final = 1_000_000
WEIGHT_MAX: Final = 1_000_000  # thousandths: a thousand times the default
ERROR_MAX: Final = 1_000  # characters kept of a model's own message
NameOf: TypeAlias = Callable[[NodeId], str]
Needs: TypeAlias = Callable[[str, int], bool]
"""Whether an unfinished job or an application needs that version of the model."""


class Deployed(Record, frozen=True):
    request: str
    version: int


class Trial(Record, frozen=True):
    version: int
    percent: int  # of the requests that it answers; 0: it is a shadow


class ModelState(Record, frozen=True):
    """A deployed model (`record`), or what is remembered of a model that was undeployed."""

    model: str
    last: int  # the highest version given so far
    # The version that serves. If none has served yet, the one that is being set up.
    record: ModelRecord | None = None
    deploys: tuple[Deployed, ...] = ()  # the last requests: a retry finds its version
    queries_done: int = 0
    timing: Timing = Timing()
    # These are written from state machine version 5 on.
    others: tuple[ModelRecord, ...] = ()  # the other versions, rising
    coming: int = 0  # the one of them that serves as soon as it is deployed; 0: none
    trial: Trial | None = None


class RegistryState(Record, frozen=True):
    models: tuple[ModelState, ...] = ()  # in the order of their first deploy, or last undeploy
    # The highest version of forgotten models: a new model may have the name of one.
    forgotten: int = 0


class _Model:
    __slots__ = ("coming", "deploys", "last", "others", "queries_done", "record", "timing", "trial")

    def __init__(self, state: ModelState) -> None:
        self.last, self.record, self.deploys = state.last, state.record, state.deploys
        self.queries_done, self.timing = state.queries_done, TimingTotal(state.timing)
        self.others = {record.version: record for record in state.others}
        self.coming, self.trial = state.coming, state.trial

    def versions(self) -> list[ModelRecord]:
        return [self.record, *self.others.values()] if self.record is not None else []

    def put(self, record: ModelRecord) -> None:
        """Take in a version's record. If it can serve now and was to serve, it does."""
        if self.record is None or self.record.version == record.version:
            first = record.before == NEVER_SERVED and record.state == "deployed"
            self.record = msgspec.structs.replace(record, before=0) if first else record
            return
        self.others[record.version] = record
        if record.version == self.coming and record.state == "deployed":
            old, before = self.record, record.before
            before = old.version if before == NEVER_SERVED else before
            del self.others[record.version]
            self.record, self.coming = msgspec.structs.replace(record, before=before), 0
            self.others = dict(sorted((*self.others.items(), (old.version, old))))

    def abandon(self, needs: Needs) -> None:
        """Nothing takes the place of the version that serves, and none is in a rollout."""
        coming = self.others.get(self.trial.version if self.trial is not None else self.coming)
        self.coming, self.trial = 0, None
        if coming is not None and coming.before == NEVER_SERVED and not needs(coming.model, coming.version):
            del self.others[coming.version]


class Registry:
    def __init__(self, state: RegistryState | None = None) -> None:
        state = state if state is not None else RegistryState()
        self._models = {model.model: _Model(model) for model in state.models}
        self._forgotten = state.forgotten

    def state(self) -> RegistryState:
        return RegistryState(
            tuple(
                ModelState(
                    name,
                    m.last,
                    m.record,
                    m.deploys,
                    m.queries_done,
                    m.timing.record(),
                    tuple(m.others.values()),
                    m.coming,
                    m.trial,
                )
                for name, m in self._models.items()
            ),
            self._forgotten,
        )

    def capture(self) -> Iterator[Row]:
        """The present state as rows for a snapshot."""
        return _rows(self.state())

    # -- reading -----------------------------------------------------------------------------------

    def find(self, model: str) -> ModelRecord | None:
        held = self._models.get(model)
        return held.record if held is not None else None

    def get(self, model: str) -> ModelRecord:
        """Raises NotFound."""
        record = self.find(model)
        if record is None:
            raise NotFound(f"there is no model {model[:80]!r}; see `idunno models`")
        return record

    def serving(self, model: str) -> ModelRecord:
        """The model, if it can serve now. Raises NotFound, and NotReady with the model's state and
        the reason."""
        record = self.get(model)
        if record.state != "deployed":
            raise NotReady(f"model {model} is {record.state}: {reason_of(record)}; see `idunno models`")
        return record

    def models(self) -> list[ModelRecord]:
        """The deployed models, by name."""
        return [m.record for _, m in sorted(self._models.items()) if m.record is not None]

    def each(self) -> Iterator[ModelRecord]:
        """The deployed models, in the order of their first deploy or last undeploy."""
        return (m.record for m in self._models.values() if m.record is not None)

    def versions(self, model: str) -> list[ModelRecord]:
        """All versions whose files are kept. The one that serves comes first."""
        held = self._models.get(model)
        return held.versions() if held is not None else []

    def version(self, model: str, version: int) -> ModelRecord | None:
        """That version, if its files are kept."""
        held = self._models.get(model)
        if held is None or held.record is None or held.record.version == version:
            return held.record if held is not None else None
        return held.others.get(version)

    def coming(self, model: str) -> ModelRecord | None:
        """The version that is to take the place of the one that serves, also if it has failed."""
        held = self._models.get(model)
        return held.others.get(held.coming) if held is not None else None

    def trial(self, model: str) -> Trial | None:
        held = self._models.get(model)
        return held.trial if held is not None else None

    def all_versions(self) -> Iterator[ModelRecord]:
        """All versions of all models."""
        return (record for held in self._models.values() for record in held.versions())

    def queries_done(self, model: str) -> int:
        """How many queries all versions of the model have answered since its first deploy."""
        held = self._models.get(model)
        return held.queries_done if held is not None else 0

    def timing(self, model: str) -> Timing:
        """The processing times of all versions of the model."""
        held = self._models.get(model)
        return held.timing.record() if held is not None else Timing()

    def set_time_back(self, to_ms: int) -> None:
        """Machine time goes on from `to_ms`."""

        def earlier(record: ModelRecord) -> ModelRecord:
            workers = tuple(not_after(worker, to_ms) for worker in record.workers)
            return msgspec.structs.replace(not_after(record, to_ms), workers=workers)

        for held in self._models.values():
            if held.record is not None:
                held.record = earlier(held.record)
                held.others = {version: earlier(record) for version, record in held.others.items()}

    # -- deploying ---------------------------------------------------------------------------------

    def deploy(
        self,
        command: Deploy,
        owner: str,
        request: str,
        name_of: NameOf,
        namespace: Namespace,
        now_ms: int,
        machine_version: int,
        needs: Needs,
    ) -> ModelResult:
        """Deploy a new version. `name_of`: returns a node's name for display."""
        before = self._repeated(command.model, request)
        if before is not None:
            return before
        held = self._models.get(command.model)
        check_label("model", command.model)
        _check_kind(command.runtime, machine_version)
        _check_settings(command)
        _check_files(command, namespace)
        if command.trial is not None:
            _check_trial(command.model, command.trial, self.find(command.model), machine_version)
        if held is None:
            if len(self._models) >= MODELS_MAX:
                self._make_room()
            held = self._models[command.model] = _Model(ModelState(command.model, self._forgotten))
        held.last += 1
        _remember(held, request, held.last)
        record = judge(
            ModelRecord(
                model=command.model,
                version=held.last,
                owner=owner,
                runtime=command.runtime,
                files=command.files,
                workers_wanted=command.workers_wanted,
                batch_size=command.batch_size,
                weight=command.weight,
                workers_min=command.workers_min,
                workers_max=command.workers_max,
                state="undeployed",
                created_ms=now_ms,
                request=request,
                workers=_assigned(command.assign, now_ms),
                before=NEVER_SERVED if machine_version >= 5 else 0,
            ),
            name_of,
        )
        if machine_version < 5 or held.record is None or held.record.before == NEVER_SERVED:
            held.record = record
        else:
            held.abandon(needs)
            held.others[held.last] = record
            if command.trial is None:
                held.coming = held.last
            else:
                held.trial = Trial(held.last, command.trial)
            for version in [one for one in held.others if not needs(command.model, one)]:
                if len(held.others) >= VERSIONS_KEPT and version != held.last:
                    del held.others[version]
        return ModelResult(command.model, held.last, record.state)

    def rollback(self, command: Rollback, request: str, name_of: NameOf, now_ms: int, needs: Needs) -> ModelResult:
        """Let an earlier version serve again. While a new one is loading or in a rollout, that is
        given up and the present one goes on."""
        before = self._repeated(command.model, request)
        if before is not None:
            return before
        record, coming = self.get(command.model), self.coming(command.model)
        is_new = coming is not None and coming.before == NEVER_SERVED and coming.state != "failed"
        to = command.to or (record.version if is_new or self.trial(command.model) else record.before)
        target = self.version(command.model, to) if to > 0 else None
        if target is None or target.before == NEVER_SERVED:
            served = sorted(one.version for one in self.versions(command.model) if one.before != NEVER_SERVED)
            kept = ", ".join(map(str, served))
            what = f"nothing served before version {record.version} of {command.model}"
            if to > 0:
                what = f"{command.model} cannot go back to version {to}"
            raise NotFound(f"{what}: the versions that can serve are {kept or 'none'}")
        held = self._models[command.model]
        _remember(held, request, to)
        held.abandon(needs)
        if target is not record:
            # All workers must report again: orders to unload this version may still be on their
            # way.
            workers = _assigned(command.assign, now_ms)
            held.coming = to
            target = msgspec.structs.replace(
                target, workers=workers, state="undeployed", reason="", failures=(), unloaded_by="", outage_ms=0
            )
            held.put(judge(target, name_of))
        return ModelResult(command.model, to, target.state)

    def promote(self, command: Promote) -> Done:
        serving, trial = self.get(command.model), self.trial(command.model)
        if trial is None:
            raise NotFound(
                f"{command.model} has no canary or shadow, and version {serving.version} serves: "
                f"`idunno deploy {command.model} PATH --canary 10` starts one"
            )
        _check_range("the share in percent", command.percent, 0, 100)
        held = self._models[command.model]
        record = held.others[trial.version]
        if record.state == "failed":
            raise Conflict(f"version {record.version} of {command.model} has failed: {reason_of(record)}")
        if command.percent < 100:
            held.trial = Trial(trial.version, command.percent)
        else:
            held.trial, held.coming = None, trial.version
            held.put(record)
        return Done(changed=held.trial != trial)

    def _repeated(self, model: str, request: str) -> ModelResult | None:
        """What a deploy or rollback with the same request id has made before."""
        held = self._models.get(model)
        version = next((one.version for one in held.deploys if one.request == request), 0) if held is not None else 0
        if not request or not version:
            return None
        now = self.version(model, version)
        return ModelResult(model, version, now.state if now is not None else "replaced", changed=False)

    def _make_room(self) -> None:
        """Forget the model that was undeployed longest ago. Raises Exhausted when all are
        deployed."""
        idle = next((name for name, held in self._models.items() if held.record is None), None)
        if idle is None:
            raise Exhausted(f"{MODELS_MAX} models are deployed, which is the limit; `idunno undeploy MODEL` makes room")
        self._forgotten = max(self._forgotten, self._models.pop(idle).last)

    def undeploy(self, model: str) -> Done:
        self.get(model)
        held = self._models.pop(model)
        held.record, held.others, held.coming, held.trial = None, {}, 0, None
        self._models[model] = held  # after all models that were undeployed before
        return Done()

    def set_loaded(self, command: SetLoaded, by: str, name_of: NameOf, now_ms: int) -> Done:
        """Unload the model, or load it again. A model that has failed may be loaded again, too."""
        record, coming = self.get(command.model), self.coming(command.model)
        if command.loaded:
            if not record.unloaded_by and record.state != "failed":
                return Done(changed=False)
            left = tuple(worker for worker in record.workers if worker.state != "failed")
            workers = left or _assigned(command.assign, now_ms)
            record = msgspec.structs.replace(record, unloaded_by="", reason="", failures=(), workers=workers)
        else:
            new = record if record.before == NEVER_SERVED else coming
            if new is not None and new.state != "failed":
                raise Conflict(
                    f"version {new.version} of {command.model} is being set up, and would serve soon after: wait for it"
                )
            if record.unloaded_by:
                return Done(changed=False)
            record = msgspec.structs.replace(record, unloaded_by=by)
        self._put(record, name_of)
        return Done()

    def set_batch_size(self, model: str, batch_size: int) -> Done:
        record = self.get(model)
        _check_range("batch size", batch_size, 0, BATCH_SIZE_MAX)
        if record.batch_size == batch_size:
            return Done(changed=False)
        self._models[model].record = msgspec.structs.replace(record, batch_size=batch_size)
        return Done()

    def configure(self, command: Configure) -> Done:
        record = self.version(command.model, command.version)
        if record is None:
            raise NotFound(f"model {command.model[:80]!r} has no version {command.version}; see `idunno models`")
        _check_settings(command)
        changed = msgspec.structs.replace(record, **msgspec.structs.asdict(command))
        self._models[command.model].put(changed)
        return Done(changed=changed != record)

    # -- workers -----------------------------------------------------------------------------------

    def assign(self, model: str, version: int, node: NodeId, name_of: NameOf, now_ms: int) -> Done:
        """Assign a worker to that version of the model. Idempotent; a worker that failed gets
        another try."""
        record = self.version(model, version)
        if record is None or any(w.node == node and w.state != "failed" for w in record.workers):
            return Done(changed=False)
        others = tuple(w for w in record.workers if w.node != node)
        self._put(msgspec.structs.replace(record, workers=(*others, WorkerRecord(node, "assigned", now_ms))), name_of)
        return Done()

    def unassign(self, model: str, version: int, node: NodeId, reason: str, name_of: NameOf) -> Done:
        record = self.version(model, version)
        if record is None or all(w.node != node for w in record.workers):
            return Done(changed=False)
        others = tuple(w for w in record.workers if w.node != node)
        self._put(
            msgspec.structs.replace(record, workers=others), name_of, lost=f"{name_of(node)}: {reason[:ERROR_MAX]}"
        )
        return Done()

    def remove_node(self, node: NodeId, name_of: NameOf) -> list[str]:
        """The node is not a worker any more. Returns the models of which it was one."""
        held = [record for record in self.all_versions() if any(w.node == node for w in record.workers)]
        for record in held:
            self.unassign(record.model, record.version, node, "it left the cluster", name_of)
        return list(dict.fromkeys(record.model for record in held))

    def report(self, command: ReportWorker, name_of: NameOf, now_ms: int) -> ModelResult:
        """A worker is ready, or has failed. The report changes nothing if the version is gone, or
        if the node is not assigned."""
        model, version, node, error = command.model, command.version, command.node, command.error
        record = self.version(model, version)
        state = "failed" if error else "ready"
        old = next((w for w in record.workers if w.node == node), None) if record is not None else None
        if record is None or old is None or old.state == state:
            there = self.find(model)
            return ModelResult(model, version, there.state if there is not None else "undeployed", changed=False)
        new = WorkerRecord(node, state, now_ms, error[:ERROR_MAX])
        workers = tuple(new if w.node == node else w for w in record.workers)
        outage_ms = min(record.outage_ms + max(0, command.outage_ms), OUTAGE_MS_MAX)
        record = msgspec.structs.replace(record, workers=workers, outage_ms=outage_ms)
        if error:
            line = f"{name_of(node)}: {error[:ERROR_MAX]}"
            record = msgspec.structs.replace(record, failures=(*record.failures, line)[-FAILURES_KEPT:])
        is_final = command.is_final and record.before == NEVER_SERVED and all(w.state != "ready" for w in workers)
        if is_final:  # the others need not try
            record = msgspec.structs.replace(record, workers=tuple(w for w in workers if w.state == "failed"))
        record = msgspec.structs.replace(record, failure_is_final=is_final)
        self._put(record, name_of, lost=f"{name_of(node)}: {error[:ERROR_MAX]}")
        now = self.version(model, version)
        return ModelResult(model, version, now.state if now is not None else "undeployed")

    def count_queries(self, model: str, queries: int, timing: Timing) -> None:
        held = self._models.get(model)
        if held is not None:
            held.queries_done += queries
            held.timing.add(timing)

    def _put(self, record: ModelRecord, name_of: NameOf, lost: str = "") -> None:
        held, record = self._models[record.model], judge(record, name_of, lost)
        if record.version == held.coming and record.state == "failed":
            # Its deployer hears that now, so a slow worker must not make it serve later.
            failed = tuple(worker for worker in record.workers if worker.state == "failed")
            record = msgspec.structs.replace(record, workers=failed)
        held.put(record)


def judge(record: ModelRecord, name_of: NameOf, lost: str = "") -> ModelRecord:
    """The record with the state and reason that follow from its workers. `lost`: why the model has
    one ready worker less, if it has.

    deployed: a worker is ready; and no worker is still being set up, or the model served before.
    failed: no worker is ready, and FAILURES_ALLOWED setups have failed since the model last served,
    or one that others would only repeat.
    undeployed: otherwise, and if a user unloaded it. A worker that failed is not waited for any
    more; the scheduler replaces it.
    """
    ready = any(w.state == "ready" for w in record.workers)
    pending = [name_of(w.node) for w in record.workers if w.state == "assigned"]
    if ready and record.unloaded_by:
        return msgspec.structs.replace(record, state="undeployed", reason=_unloaded(record), failures=())
    if ready and (not pending or record.state == "deployed"):
        return msgspec.structs.replace(record, state="deployed", reason="", failures=())
    failed = len(record.failures)
    if not ready and failed >= (1 if record.failure_is_final else FAILURES_ALLOWED):
        reason = f"{failed} workers could not set it up: {'; '.join(record.failures)}"
        return msgspec.structs.replace(record, state="failed", reason=reason)
    if record.unloaded_by:
        reason = _unloaded(record)
    elif pending:
        reason = f"waiting for {', '.join(pending)} to set it up"
    elif failed:
        reason = f"could not be set up ({record.failures[-1]}), another worker is being looked for"
    elif lost:
        reason = f"its last worker is gone ({lost}), another is being looked for"
    else:
        reason = record.reason or "no worker is assigned yet"
    return msgspec.structs.replace(record, state="undeployed", reason=reason)


def reason_of(record: ModelRecord) -> str:
    """Why it does not serve, for display. `record.reason` counts each failure as a worker, although
    a lone one tries again. It stays so, because nodes of all releases must write it alike."""
    if record.state != "failed" or not record.failures:
        return record.reason
    return f"no worker could set it up: {'; '.join(dict.fromkeys(record.failures))}"


def _unloaded(record: ModelRecord) -> str:
    return f"{record.unloaded_by} has unloaded it: load it over HTTP, or deploy it again"


def _rows(state: RegistryState) -> Iterator[Row]:
    yield "registry", RegistryState(forgotten=state.forgotten), 1
    for model in state.models:
        yield "model", msgspec.structs.replace(model, others=()), _weight(model.record)
        for record in model.others:  # each in a row of its own, because a version may be large
            yield "model", ModelState(model.model, model.last, others=(record,)), _weight(record)


def _weight(record: ModelRecord | None) -> int:
    return 10 + sum(1 + len(file.blocks) for file in (record.files if record is not None else ()))


def _assigned(nodes: tuple[NodeId, ...], now_ms: int) -> tuple[WorkerRecord, ...]:
    return tuple(WorkerRecord(node, "assigned", now_ms) for node in dict.fromkeys(nodes))


def _remember(held: _Model, request: str, version: int) -> None:
    if request:
        held.deploys = (*held.deploys, Deployed(request, version))[-DEPLOYS_REMEMBERED:]


def _check_kind(kind: str, machine_version: int) -> None:
    """Accept any short label. Only the leader and the workers can say which kinds they serve,
    because their releases may differ."""
    check_label("kind of model", kind)
    if machine_version < 5 and kind != "onnx":
        raise InvalidArgument(
            f"a model of kind {kind} needs state machine version 5, but the cluster has "
            f"{machine_version}: `idunno upgrade` raises it"
        )


def _check_trial(model: str, percent: int, serving: ModelRecord | None, machine_version: int) -> None:
    _check_range("the share of a canary in percent", percent, 0, 99)
    if machine_version < 5:
        raise Conflict(f"state machine version {machine_version} has no canaries or shadows: run `idunno upgrade`")
    if serving is None or serving.before == NEVER_SERVED:
        raise Conflict(f"no version of {model} serves, beside which another could be tried: deploy one first")


def _check_settings(command: Deploy | Configure) -> None:
    _check_range("workers", command.workers_wanted, 0, 10_000)
    _check_range("batch size", command.batch_size, 0, BATCH_SIZE_MAX)
    _check_range("weight in thousandths", command.weight, 1, WEIGHT_MAX)
    _check_range("least workers", command.workers_min, 0, 10_000)
    _check_range("most workers", command.workers_max, 0, 10_000)
    if command.workers_max and command.workers_min > command.workers_max:
        raise InvalidArgument(f"at least {command.workers_min} and at most {command.workers_max} workers is impossible")


def _check_range(what: str, value: int, low: int, high: int) -> None:
    if not low <= value <= high:
        raise InvalidArgument(f"{what} is {value}: it must be {low} to {high}")


def _check_files(command: Deploy, namespace: Namespace) -> None:
    if not 1 <= len(command.files) <= MODEL_FILES_MAX:
        raise InvalidArgument(f"a model has 1 to {MODEL_FILES_MAX} files, {command.model} has {len(command.files)}")
    if len({file.path for file in command.files}) != len(command.files):
        raise InvalidArgument(f"two files of model {command.model} have the same path")
    for file in command.files:
        stored = namespace.version(file.name, file.version)
        if stored.blocks != file.blocks or stored.size != file.size:
            raise Conflict(
                f"{file.name} version {file.version} does not hold the blocks that the deploy of {command.model} names"
            )
