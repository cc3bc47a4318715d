# The models: versions, settings, the workers assigned to them, and whether they serve.
#
# Rule 1: Whether a model serves is derived from its record alone (`with_derived_state`), after
#         every change of its workers.
# Rule 2: Version numbers only increase, even after an undeploy, because workers cache by (model,
#         version). At MODELS_MAX names, the model that was undeployed longest ago is evicted. New
#         models then start above its version numbers.
# Rule 3: A new version loads beside the serving one. The command that makes it `deployed` also
#         switches to it, so there is no state in between. Up to state machine version 4, a deploy
#         replaces the old version at once, and unfinished jobs continue with the new one.
# Rule 4: A version is kept while an unfinished job uses it or an application pins it. The latest
#         versions that have served are kept for rollbacks. The next deploy drops a version that
#         never served.
# Rule 5: A rollout (canary or shadow) runs beside the serving version until it is promoted. A
#         rollback or the next deploy abandons it. Each change of a rollout with a rule raises its
#         revision, so a judgement applies only to what was judged.
# Rule 6: Every method either raises and has changed nothing, or has done all of it.
from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Final

import msgspec

from idunno.base.causes import stored_records
from idunno.base.causes.cause import Why
from idunno.base.errors import Conflict, Exhausted, NotFound, NotReady
from idunno.base.ids import NodeId, check_label
from idunno.base.latency import Timing
from idunno.coordinator.state_machine.schema.commands import (
    Configure,
    Deploy,
    JudgeRollout,
    Promote,
    ReportWorker,
    Rollback,
    SetLoaded,
    SetReference,
    SetRule,
)
from idunno.coordinator.state_machine.schema.deploy_history import History, with_deploy
from idunno.coordinator.state_machine.schema.records import (
    NEVER_SERVED,
    UPSTREAM,
    ModelRecord,
    PastDeploy,
    Replica,
    WorkerRecord,
    awaits_example,
    deployer_of,
    not_after,
)
from idunno.coordinator.state_machine.schema.results import Done, ModelResult
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.coordinator.state_machine.state.namespace import Namespace
from idunno.coordinator.state_machine.state.registry_checks import (
    BATCH_SIZE_MAX,
    check_kind,
    check_range,
    check_rollout,
    check_settings,
    checked_files,
)
from idunno.coordinator.state_machine.state.registry_state import (
    Decision,
    DeployRequest,
    IsNeeded,
    Model,
    ModelState,
    NameOf,
    RegistryState,
    Rollout,
    reason_of,
    snapshot_rows,
    with_derived_state,
)
from idunno.models.hosted.stopping import stopped_error
from idunno.models.hosted.web import WEB

MODELS_MAX: Final = 10_000
OUTAGE_MS_MAX: Final = 1 << 40  # so that the sum can always be encoded
FAILURES_KEPT: Final = 16
DEPLOYS_REMEMBERED: Final = 8
VERSIONS_KEPT: Final = 10
"""Versions kept per model, including the serving one and the one that is loading."""
ERROR_MAX: Final = 1_000  # characters kept of a model's own message


class Registry:
    def __init__(self, state: RegistryState | None = None, applications: Container[str] = ()) -> None:
        """`applications`: their names, which only improve an error."""
        self._applications = applications
        state = state if state is not None else RegistryState()
        self._models = {model.model: Model(model) for model in state.models}
        self._evicted_version_max = state.forgotten

    def state(self) -> RegistryState:
        return RegistryState(tuple(m.state(name) for name, m in self._models.items()), self._evicted_version_max)

    def capture(self) -> Iterator[Row]:
        """The current state as rows for a snapshot."""
        return snapshot_rows(self.state())

    # -- reading -----------------------------------------------------------------------------------

    def __contains__(self, model: object) -> bool:
        return model in self._models

    def find(self, model: str) -> ModelRecord | None:
        entry = self._models.get(model)
        return entry.record if entry is not None else None

    def get(self, model: str) -> ModelRecord:
        """Raises NotFound."""
        record = self.find(model)
        if record is None and model in self._applications:
            raise NotFound(
                f"{model} is an application, and this is for models: `idunno app show {model}` names its models, "
                f"`idunno app set` changes it, and `idunno app rm {model}` removes it"
            )
        if record is None:
            raise NotFound(f"there is no model {model[:80]!r}; see `idunno models`")
        return record

    def serving(self, model: str) -> ModelRecord:
        """The model, if it can serve. Raises NotFound, or NotReady with its state and reason."""
        record = self.get(model)
        if record.state != "deployed":
            raise NotReady(f"model {model} is {record.state}: {reason_of(record)}; see `idunno models`")
        return record

    def is_stopped(self, model: str) -> bool:
        record = self.find(model)
        return record is not None and record.configured.is_stopped

    def check_not_stopped(self, model: str) -> None:
        """Raises Conflict."""
        if self.is_stopped(model):
            raise stopped_error(model)

    def models(self) -> list[ModelRecord]:
        """The deployed models, by name."""
        return [m.record for _, m in sorted(self._models.items()) if m.record is not None]

    def each(self) -> Iterator[ModelRecord]:
        """The deployed models, in the order of their first deploy or last undeploy."""
        return (m.record for m in self._models.values() if m.record is not None)

    def versions(self, model: str) -> list[ModelRecord]:
        """All versions whose files are kept. The serving version comes first."""
        entry = self._models.get(model)
        return entry.versions() if entry is not None else []

    def version(self, model: str, version: int) -> ModelRecord | None:
        """That version, if its files are kept."""
        entry = self._models.get(model)
        if entry is None or entry.record is None or entry.record.version == version:
            return entry.record if entry is not None else None
        return entry.others.get(version)

    def pending(self, model: str) -> ModelRecord | None:
        """The version that will replace the serving one. It may have failed."""
        entry = self._models.get(model)
        return entry.others.get(entry.pending) if entry is not None else None

    def rollout(self, model: str) -> Rollout | None:
        entry = self._models.get(model)
        return entry.rollout if entry is not None else None

    def replicas(self, model: str) -> tuple[Replica, ...]:
        entry = self._models.get(model)
        return entry.replicas if entry is not None else ()

    def first_version(self, model: str) -> int:
        """As ModelState.first; 0: not known."""
        return self._models[model].first if model in self._models else 0

    def last_replica(self, model: str) -> int:
        entry = self._models.get(model)
        return entry.last_replica if entry is not None else 0

    def all_replicas(self) -> dict[str, tuple[Replica, ...]]:
        """By model, of those that have any."""
        return {name: entry.replicas for name, entry in self._models.items() if entry.replicas}

    def with_rules(self) -> list[str]:
        """The models whose rollout has a rule."""
        return [name for name, entry in self._models.items() if entry.rollout is not None and entry.rollout.rule]

    def decision(self, model: str) -> Decision | None:
        entry = self._models.get(model)
        return entry.decision if entry is not None else None

    def history(self, model: str) -> History:
        entry = self._models.get(model)
        return entry.history if entry is not None else ()

    def rolled_back(self) -> Iterator[tuple[str, Decision]]:
        """The decisions that have rolled back the newest version of a model, with its name."""
        for model, entry in self._models.items():
            if entry.decision is not None and not entry.decision.promoted and entry.decision.version == entry.last:
                yield model, entry.decision

    def all_versions(self) -> Iterator[ModelRecord]:
        return (record for entry in self._models.values() for record in entry.versions())

    def rows_done(self, model: str) -> int:
        """How many rows all versions of the model have processed since its first deploy."""
        entry = self._models.get(model)
        return entry.rows_done if entry is not None else 0

    def timing(self, model: str) -> Timing:
        """The processing times of all versions of the model."""
        entry = self._models.get(model)
        return entry.timing.record() if entry is not None else Timing()

    def set_time_back(self, to_ms: int) -> None:
        """State machine time is set back to `to_ms`."""

        def earlier(record: ModelRecord) -> ModelRecord:
            workers = tuple(not_after(worker, to_ms) for worker in record.workers)
            return msgspec.structs.replace(not_after(record, to_ms), workers=workers)

        for entry in self._models.values():
            if entry.record is not None:
                entry.record = earlier(entry.record)
                entry.others = {version: earlier(record) for version, record in entry.others.items()}
                entry.decision = entry.decision and not_after(entry.decision, to_ms)

    # -- deploying ---------------------------------------------------------------------------------

    def deploy(
        self,
        command: Deploy,
        deployer: str,
        request: str,
        name_of: NameOf,
        namespace: Namespace,
        now_ms: int,
        machine_version: int,
        is_needed: IsNeeded,
    ) -> ModelResult:
        """Deploy a new version. `name_of`: returns a node's name for display."""
        if (earlier := self.earlier_result(command.model, request)) is not None:
            return earlier
        entry = self._models.get(command.model)
        check_label("model", command.model)
        self.check_not_stopped(command.model)
        check_kind(command.runtime, machine_version)
        check_settings(command)
        files = checked_files(command, namespace, machine_version)
        if command.trial is not None:
            check_rollout(command.model, command.trial, self.find(command.model), machine_version)
        if entry is None:
            if len(self._models) >= MODELS_MAX:
                self._evict_undeployed()
            entry = self._models[command.model] = Model(ModelState(command.model, self._evicted_version_max))
        owner = entry.record.owner if command.keep_owner and entry.record is not None else deployer
        entry.last += 1
        if machine_version >= 11 and not entry.first:
            entry.first = min((kept.version for kept in entry.versions()), default=entry.last)
        _remember_request(entry, request, entry.last)
        record = with_derived_state(
            ModelRecord(
                model=command.model,
                version=entry.last,
                owner=owner,
                runtime=command.runtime,
                files=files,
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
                strict=command.strict,
                has_example=command.has_example,
                must_answer=command.must_answer,
                access=command.access,
                settings=command.settings,
                needs=command.needs,
                source=command.source,
                is_upstream=command.runtime == UPSTREAM and machine_version >= 6,
                is_writable=machine_version >= 8,
                migrates=command.runtime == WEB and machine_version >= 12,
                replication=command.replication,
                is_indirect=command.is_indirect,
                by_admin=command.by_admin,
                deployer="" if deployer == owner else deployer,
            ),
            name_of,
        )
        if machine_version < 5 or entry.record is None or entry.record.before == NEVER_SERVED:
            entry.record = record
        else:
            entry.abandon(is_needed)
            entry.others[entry.last] = record
            if command.trial is None:
                entry.pending = entry.last
            else:
                entry.rollout = Rollout(entry.last, command.trial, command.rule)
            for version in [one for one in entry.others if not is_needed(command.model, one)]:
                if len(entry.others) >= VERSIONS_KEPT and version != entry.last:
                    del entry.others[version]
        new = PastDeploy(entry.last, command.fingerprint, command.followed)
        entry.history = with_deploy(entry.history, new, {kept.version for kept in entry.versions()})
        return ModelResult(command.model, entry.last, record.state)

    def rollback(
        self, command: Rollback, request: str, name_of: NameOf, now_ms: int, is_needed: IsNeeded
    ) -> ModelResult:
        """Switch to an earlier version. If a new version is loading or in a rollout, abandon it
        instead, and keep the serving version."""
        if (earlier := self.earlier_result(command.model, request)) is not None:
            return earlier
        record = self.get(command.model)
        self.check_not_stopped(command.model)
        to = command.to or self.rollback_target(command.model)
        target = self.version(command.model, to) if to > 0 else None
        if target is None or target.before == NEVER_SERVED:
            served = sorted(one.version for one in self.versions(command.model) if one.before != NEVER_SERVED)
            kept = ", ".join(map(str, served))
            what = f"nothing served before version {record.version} of {command.model}"
            if to > 0:
                what = f"{command.model} cannot go back to version {to}"
            raise NotFound(f"{what}: the versions that can serve are {kept or 'none'}")
        if target.denied and target is not record:
            raise Conflict(f"{command.model} cannot go back to version {to}, because {target.denied}")
        entry = self._models[command.model]
        _remember_request(entry, request, to)
        for left in (record, self._loading(command.model), entry.rollout):
            if left is not None and left.version > to:
                entry.reject(left.version, "rollback")
        entry.reject(to, "")
        entry.abandon(is_needed)
        if target is not record:
            # All workers must report again: requests to unload this version may be in flight.
            workers = _assigned(command.assign, now_ms)
            entry.pending = to
            target = msgspec.structs.replace(
                target, workers=workers, state="undeployed", reason="", failures=(), unloaded_by="", outage_ms=0
            )
            entry.put(with_derived_state(target, name_of))
        return ModelResult(command.model, to, target.state)

    def rollback_target(self, model: str) -> int:
        """The version that serves after a rollback which names none."""
        serving = self.get(model)
        return serving.version if self._loading(model) or self.rollout(model) else serving.before

    def _loading(self, model: str) -> ModelRecord | None:
        """The new version that is being set up."""
        pending = self.pending(model)
        return pending if pending is not None and pending.before == NEVER_SERVED and pending.state != "failed" else None

    def _rollout(self, model: str) -> Rollout:
        """Raises NotFound."""
        serving, rollout = self.get(model), self.rollout(model)
        if rollout is None:
            raise NotFound(
                f"{model} has no canary or shadow, and version {serving.version} serves: "
                f"`idunno deploy {model} PATH --canary 10` starts one"
            )
        return rollout

    def promote(self, command: Promote) -> Done:
        rollout = self._rollout(command.model)
        self.check_not_stopped(command.model)
        check_range("the share in percent", command.percent, 0, 100)
        entry = self._models[command.model]
        record = entry.others[rollout.version]
        if record.state == "failed":
            raise Conflict(f"version {record.version} of {command.model} has failed: {reason_of(record)}")
        if command.percent < 100:
            entry.rollout = rollout.revised(percent=command.percent)
        else:
            entry.rollout, entry.pending = None, rollout.version
            entry.put(record)
        return Done(changed=entry.rollout != rollout)

    def set_rule(self, command: SetRule) -> Done:
        old = self._rollout(command.model)
        new = self._models[command.model].rollout = old.revised(rule=command.rule)
        return Done(changed=new != old)

    def judge(self, command: JudgeRollout, now_ms: int, is_needed: IsNeeded) -> None:
        model, rollout = command.model, self.rollout(command.model)
        if rollout is None or (rollout.version, rollout.revision) != (command.version, command.revision):
            raise Conflict(f"the rollout of {model[:80]} has changed since version {command.version} was judged")
        entry = self._models[model]
        if not command.report:
            entry.rollout = rollout.revised(evidence=command.evidence)
            return
        if not command.promote:
            entry.reject(rollout.version, "rule")
            entry.abandon(is_needed)
        elif entry.others[rollout.version].state == "deployed":
            self.promote(Promote(model, 100))
        else:
            raise Conflict(f"version {command.version} of {model} has stopped serving since it was judged")
        entry.decision = Decision(command.version, command.promote, now_ms, command.report)

    def end_rollout_for_files(self, model: str, writer: int, now_ms: int, is_needed: IsNeeded) -> None:
        """Roll the canary or shadow back, since the files of version `writer` leave room for only
        one process."""
        entry, version = self._models[model], self._rollout(model).version
        entry.reject(version, "files")
        entry.abandon(is_needed)
        entry.decision = Decision(version, False, now_ms, b"", writer)

    def earlier_result(self, model: str, request: str) -> ModelResult | None:
        """The result of an earlier deploy or rollback with the same request id."""
        entry = self._models.get(model)
        version = next((one.version for one in entry.deploys if one.request == request), 0) if entry is not None else 0
        if not request or not version:
            return None
        current = self.version(model, version)
        return ModelResult(model, version, current.state if current is not None else "replaced", changed=False)

    def _evict_undeployed(self) -> None:
        """Evict the model that was undeployed longest ago. Raises Exhausted if there is none."""
        idle = next((name for name, entry in self._models.items() if entry.record is None), None)
        if idle is None:
            raise Exhausted(f"{MODELS_MAX} models are deployed, which is the limit; `idunno undeploy MODEL` makes room")
        self._evicted_version_max = max(self._evicted_version_max, self._models.pop(idle).last)

    def undeploy(self, model: str) -> Done:
        self.get(model)
        entry = self._models.pop(model)
        entry.record, entry.others, entry.pending, entry.rollout, entry.decision = None, {}, 0, None, None
        entry.history, entry.replicas, entry.first = (), (), 0
        self._models[model] = entry  # after all models that were undeployed before
        return Done()

    def set_loaded(self, command: SetLoaded, by: str, name_of: NameOf, now_ms: int) -> Done:
        """Unload the model, or load it again. A model that has failed may be loaded again, too."""
        record, pending = self.get(command.model), self.pending(command.model)
        if command.loaded:
            self.check_not_stopped(command.model)
            if not record.unloaded_by and record.state != "failed":
                return Done(changed=False)
            if record.denied:
                raise Conflict(f"{command.model} is not loaded, because {record.denied}")
            if awaits_example(record):
                raise Conflict(f"{command.model} has not passed the check on its example: deploy the object again")
            left = tuple(worker for worker in record.workers if worker.state != "failed")
            workers = left or _assigned(command.assign, now_ms)
            record = msgspec.structs.replace(record, unloaded_by="", reason="", failures=(), workers=workers)
        else:
            new = record if record.before == NEVER_SERVED else pending
            if new is not None and new.state != "failed":
                raise Conflict(
                    f"version {new.version} of {command.model} is being set up, and would serve soon after: wait for it"
                )
            if record.unloaded_by:
                return Done(changed=False)
            record = msgspec.structs.replace(record, unloaded_by=by)
        self.put(record, name_of)
        return Done()

    def set_batch_size(self, model: str, batch_size: int) -> Done:
        record = self.get(model)
        check_range("batch size", batch_size, 0, BATCH_SIZE_MAX)
        if record.batch_size == batch_size:
            return Done(changed=False)
        self._models[model].record = msgspec.structs.replace(record, batch_size=batch_size)
        return Done()

    def configure(self, command: Configure) -> Done:
        self._kept(command.model, command.version)
        check_settings(command)
        return self._change(command)

    def set_reference(self, command: SetReference) -> Done:
        return self._change(command)

    def update(self, record: ModelRecord) -> None:
        """Store a kept version with changes that leave its state as it is."""
        self._models[record.model].put(record)

    def set_replicas(self, model: str, replicas: tuple[Replica, ...]) -> None:
        entry = self._models[model]
        entry.replicas, entry.last_replica = replicas, max([entry.last_replica, *(one.number for one in replicas)])

    def set_owner(self, record: ModelRecord, owner: str) -> None:
        deployer = "" if deployer_of(record) == owner else deployer_of(record)
        self._models[record.model].put(msgspec.structs.replace(record, owner=owner, deployer=deployer))

    def start_over(self, record: ModelRecord, name_of: NameOf, *, denied: str = "") -> None:
        """Forget the version's workers and failures, so that it is set up again unless `denied`."""
        entry = self._models[record.model]
        is_first = record is entry.record and record.before == NEVER_SERVED
        # A deploy or rollback that has reported failure must not take effect later.
        is_final = is_first or record.version == entry.pending
        failures = (record.failures or (record.reason,)) if is_final else ()
        record = msgspec.structs.replace(
            record, denied=denied, workers=(), reason="", failures=failures, failure_is_final=is_final
        )
        self.put(record, name_of)

    def _kept(self, model: str, version: int) -> ModelRecord:
        """Raises NotFound."""
        record = self.version(model, version)
        if record is None:
            raise NotFound(f"model {model[:80]!r} has no version {version}; see `idunno models`")
        return record

    def _change(self, command: Configure | SetReference) -> Done:
        """Copy the command's fields into the version's record."""
        record = self._kept(command.model, command.version)
        changed = msgspec.structs.replace(record, **msgspec.structs.asdict(command))
        self._models[command.model].put(changed)
        return Done(changed=changed != record)

    # -- workers -----------------------------------------------------------------------------------

    def assign(self, model: str, version: int, node: NodeId, name_of: NameOf, now_ms: int) -> Done:
        """Assign a worker to that version. Idempotent, but a worker that failed is retried."""
        record = self.version(model, version)
        if record is None or record.configured.is_stopped:
            return Done(changed=False)
        if any(w.node == node and w.state != "failed" for w in record.workers):
            return Done(changed=False)
        others = tuple(w for w in record.workers if w.node != node)
        self.put(msgspec.structs.replace(record, workers=(*others, WorkerRecord(node, "assigned", now_ms))), name_of)
        return Done()

    def unassign(self, model: str, version: int, node: NodeId, reason: str, name_of: NameOf) -> Done:
        record = self.version(model, version)
        if record is None or all(w.node != node for w in record.workers):
            return Done(changed=False)
        others = tuple(w for w in record.workers if w.node != node)
        self.put(
            msgspec.structs.replace(record, workers=others), name_of, lost=f"{name_of(node)}: {reason[:ERROR_MAX]}"
        )
        return Done()

    def remove_node(self, node: NodeId, name_of: NameOf) -> list[str]:
        """Unassign the node from all models. Returns the affected models."""
        affected = [record for record in self.all_versions() if any(w.node == node for w in record.workers)]
        for record in affected:
            self.unassign(record.model, record.version, node, "it left the cluster", name_of)
        return list(dict.fromkeys(record.model for record in affected))

    def report(self, command: ReportWorker, name_of: NameOf, now_ms: int) -> ModelResult:
        """Record that a worker is ready or has failed. Ignored if the version is gone or the node
        is not assigned."""
        model, version, node, error = command.model, command.version, command.node, command.error
        record = self.version(model, version)
        state = "failed" if error else "ready"
        old = next((w for w in record.workers if w.node == node), None) if record is not None else None
        if record is None or old is None or old.state == state:
            serving = self.find(model)
            return ModelResult(model, version, serving.state if serving is not None else "undeployed", changed=False)
        new = WorkerRecord(node, state, now_ms, error[:ERROR_MAX])
        cause = command.cause and command.cause.shortened(ERROR_MAX)
        workers = tuple(new if w.node == node else w for w in record.workers)
        outage_ms = min(record.outage_ms + max(0, command.outage_ms), OUTAGE_MS_MAX)
        record = msgspec.structs.replace(
            record, workers=workers, outage_ms=outage_ms, replay=record.replay or command.replay
        )
        if error:
            line = f"{name_of(node)}: {error[:ERROR_MAX]}"
            record = msgspec.structs.replace(record, failures=(*record.failures, line)[-FAILURES_KEPT:])
        is_final = command.is_final and record.before == NEVER_SERVED and all(w.state != "ready" for w in workers)
        has_displaced = any(one.displaced and one.version == version for one in self.replicas(model))
        if error and (record.configured.has_volume or has_displaced) and version == self._models[model].pending:
            is_final = True  # each further attempt would stop the serving version again
        if is_final:  # other workers would fail too
            record = msgspec.structs.replace(record, workers=tuple(w for w in workers if w.state == "failed"))
        if is_final and (cause or stored_records.cause_of_setup(error)).kind == Why.STRICT_REPLAY:
            self._models[model].reject(version, "replay")
        record = msgspec.structs.replace(record, failure_is_final=is_final, failure_cause=cause if error else None)
        self.put(record, name_of, lost=f"{name_of(node)}: {error[:ERROR_MAX]}")
        current = self.version(model, version)
        return ModelResult(model, version, current.state if current is not None else "undeployed")

    def count_rows(self, model: str, rows: int, timing: Timing) -> None:
        entry = self._models.get(model)
        if entry is not None:
            entry.rows_done += rows
            entry.timing.add(timing)

    def put(self, record: ModelRecord, name_of: NameOf, lost: str = "") -> None:
        """Store a kept version, with the state that follows from it."""
        entry, record = self._models[record.model], with_derived_state(record, name_of, lost)
        if record.version == entry.pending and record.state == "failed":
            # The deploy has reported failure, so a slow worker must not activate it later.
            failed = tuple(worker for worker in record.workers if worker.state == "failed")
            record = msgspec.structs.replace(record, workers=failed)
        entry.put(record)


def _assigned(nodes: tuple[NodeId, ...], now_ms: int) -> tuple[WorkerRecord, ...]:
    return tuple(WorkerRecord(node, "assigned", now_ms) for node in dict.fromkeys(nodes))


def _remember_request(entry: Model, request: str, version: int) -> None:
    if request:
        entry.deploys = (*entry.deploys, DeployRequest(request, version))[-DEPLOYS_REMEMBERED:]
