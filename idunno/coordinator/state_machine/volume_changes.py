"""The handlers for volumes (decision 94). The rules of machine.py apply.

Rule 1: While a name has paths or kept files, only its holder is a worker of any of its versions.
Rule 2: A volume that may be written gets another holder only by a release, a restore, or the
        promotion of its secondary (volume_secondaries.py). The first two need it to have none.
Rule 3: Only the serving version is in use, and one that is about to replace it.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, InvalidArgument, NotFound
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState, is_stateful
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema import kept_copies
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.commands import Deploy
from idunno.coordinator.state_machine.schema.configs import Takeover
from idunno.coordinator.state_machine.schema.names import volume_directory
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED, ModelRecord, WorkerRecord, own_counts
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.volumes import VolumeCopy, VolumeRecord
from idunno.coordinator.state_machine.state.registry import ERROR_MAX
from idunno.models.hosted.config import ModelConfig, uses_volume
from idunno.models.hosted.replication import SINGLE, WorkerCounts
from idunno.models.hosted.volumes import (
    HISTORY_SINCE,
    KEEPS_SINCE,
    check_one_process,
    has_a_volume,
    stateless_conflict,
)
from idunno.models.hosted.web import WEB

NAMES_SLICE: Final = 1_000


# -- one version at a time -------------------------------------------------------------------------


def _check_first_use(machine: MachineState, model: str) -> None:
    """Raises Conflict if the name cannot get a volume now, because of rule 3."""
    refusal = f"with a volume, {model} can run only one version"
    if machine.registry.rollout(model) is not None:
        raise Conflict(f"{refusal}: first end its rollout, with `idunno promote {model}` or `idunno rollback {model}`")
    if machine.applications.versions(model):
        raise Conflict(f"{refusal}, but an application pins one: name it there without a version (`idunno app ls`)")
    if len(machine.versions_in_use(model)) > 1:
        raise Conflict(f"{refusal}: wait for its deploy, and for the jobs of its earlier versions (`idunno jobs`)")


def check_next_version(machine: MachineState, command: Deploy) -> None:
    """Raises Conflict."""
    if machine.has_volume(command.model):
        counts = WorkerCounts(command.workers_wanted, command.workers_min, command.workers_max)
        is_kept, is_trial = machine.has_only_kept_files(command.model), command.trial is not None
        check_one_process(command.model, counts, is_kept=is_kept, is_trial=is_trial, is_strict=command.strict)
        if is_kept and command.runtime == WEB and not is_stateful(WEB, command.replication, counts):
            raise stateless_conflict(command.model)
        check_no_jobs(machine, command.model)
        check_no_replacement(machine.volumes.find(command.model))


def check_no_jobs(machine: MachineState, model: str) -> None:
    """A job keeps its version, which could not run beside the next one. Raises Conflict."""
    serving = machine.registry.find(model)
    if serving is not None and serving.configured.has_volume and machine.ledger.needs(model, serving.version):
        raise Conflict(
            f"{has_a_volume(model, is_kept=machine.has_only_kept_files(model))}, so no other version can start "
            f"while jobs use version {serving.version}: wait for them, or cancel them; see `idunno jobs`"
        )


# -- changes of settings ---------------------------------------------------------------------------


def check_new_settings(machine: MachineState, model: str, config: ModelConfig) -> None:
    """Raises Conflict."""
    if not uses_volume(config, keeps=_keeps_with(machine, model, config)):
        return
    check_one_process(model, config.counts, is_kept=not config.volumes)
    if not machine.has_volume(model):
        _check_first_use(machine, model)


def outlast_paths(machine: MachineState, model: str, config: ModelConfig) -> None:
    """Call this before the name gets these settings."""
    if _keeps_with(machine, model, config):
        machine.volumes.put(replace(machine.volumes.get(model), keeps=True))


def _keeps_with(machine: MachineState, model: str, config: ModelConfig) -> bool:
    """The volume's `keeps` after a change to these settings. A volume for declared paths also has
    the kept files outside them, which must not end with the last path."""
    volume, serving = machine.volumes.find(model), machine.registry.find(model)
    if volume is not None and volume.keeps:
        return True
    if volume is None or serving is None or config.ephemeral or machine.roster.machine_version < KEEPS_SINCE:
        return False
    loses_last_path = bool(machine.configs.of(model).volumes) and not config.volumes
    return loses_last_path and is_stateful(serving.runtime, SINGLE, config.counts)


# -- placement -------------------------------------------------------------------------------------


def with_volume(record: ModelRecord, has_volume: bool) -> ModelRecord:
    """The version, as one of a name that has a volume, or none."""
    if has_volume and own_counts(record).ask_for_several:
        record = replace(record, workers_wanted=0, workers_min=0, workers_max=0)
    has_varied = has_volume or record.configured.has_varied
    configured = replace(record.configured, has_volume=has_volume, has_varied=has_varied)
    return record if configured == record.configured else replace(record, configured=configured)


def _mark_versions(machine: MachineState, model: str) -> None:
    for record in machine.registry.versions(model):
        machine.registry.update(with_volume(record, machine.has_volume(model)))


def confine_to_holder(machine: MachineState, model: str) -> None:
    """Keep rule 1. A volume without a holder gets the worker that the scheduler has chosen."""
    if not machine.has_volume(model):
        return
    if machine.holder_of(model) is None and (node := _first_worker(machine, model)) is not None:
        volume = machine.volumes.find(model) or VolumeRecord(model, machine.volumes.new_id(machine.now_ms))
        machine.volumes.put(next_epoch(machine, volume, node, volume.source))
    _unassign_others(machine, model)


def set_takeover(machine: MachineState, model: str, takeover: Takeover | None) -> None:
    """For paths that are added. A volume without a holder gets the node that has their files."""
    volume = machine.volumes.find(model)
    if volume is not None and volume.is_written and not volume.is_open:
        return  # it still waits for its first kept files, and the new paths get theirs from those
    is_present = takeover is not None and takeover.node in machine.roster.present_nodes()
    if takeover is not None and is_present and (volume is None or volume.holder is None):
        volume = volume or VolumeRecord(model, machine.volumes.new_id(machine.now_ms))
        volume = next_epoch(machine, volume, takeover.node, volume.source)
    if volume is not None:
        name = takeover.name if takeover is not None and takeover.node == volume.holder else ""
        machine.volumes.put(replace(volume, takeover=name))


def _first_worker(machine: MachineState, model: str) -> NodeId | None:
    present = machine.roster.present_nodes()
    workers = (worker for version in machine.volume_versions(model) for worker in version.workers)
    return next((worker.node for worker in workers if worker.state != "failed" and worker.node in present), None)


def _unassign_others(machine: MachineState, model: str) -> None:
    if machine.has_volume(model):
        _unassign_all(machine, model, but=machine.holder_of(model))


def _unassign_all(machine: MachineState, model: str, *, but: NodeId | None = None) -> None:
    why = "it does not hold the volume"
    for version in machine.registry.versions(model):
        for worker in version.workers:
            if worker.node != but:
                machine.registry.unassign(model, version.version, worker.node, why, machine.roster.name)


def next_epoch(machine: MachineState, volume: VolumeRecord, node: NodeId | None, source: int) -> VolumeRecord:
    name = machine.roster.name(node) if node else ""
    new = VolumeRecord(volume.model, volume.id, volume.epoch + 1, node, name, source=source, copies=volume.copies)
    return replace(
        new,
        keeps=volume.keeps,
        home=volume.home,
        promoted_epochs=volume.promoted_epochs,
        directories=volume.directories,
    )


def _change_holder(machine: MachineState, volume: VolumeRecord, node: NodeId | None, source: int) -> Done:
    machine.volumes.put(next_epoch(machine, volume, node, source))
    start_again(machine, volume.model)
    return Done()


def start_again(machine: MachineState, model: str) -> None:
    _unassign_others(machine, model)
    machine.retry_failed(model)
    machine.emit(e.ModelChanged(model))


def current(machine: MachineState, command: v.InEpoch) -> VolumeRecord:
    """Raises Conflict."""
    volume = machine.volumes.find(command.model)
    if volume is None or (volume.id, volume.epoch) != (command.id, command.epoch):
        raise Conflict(f"the volume of {command.model[:80]} was moved or deleted meanwhile: see `idunno volume ls`")
    return volume


def store(machine: MachineState, volume: VolumeRecord) -> Done:
    done = Done(changed=volume != machine.volumes.find(volume.model))
    machine.volumes.put(volume)
    return machine.emit_if(done, e.ModelChanged(volume.model))


# -- the first kept file (decision 124) ------------------------------------------------------------


def _keep_files(machine: MachineState, command: v.KeepFiles, caller: Caller) -> Done:
    model, node = command.model, machine.roster.node(NodeId(caller.actor.name)).node
    volume = machine.volumes.find(model)
    if volume is not None and volume.keeps and (volume.holder, volume.takeover) == (node, command.process):
        return Done(changed=False)
    _check_volume_is_free(machine, model, node)
    _check_writer(machine, model, command.version)
    _check_only_serving_is_needed(machine, model)

    _end_rollout(machine, model, command.version)
    _restart_deploy(machine, model, node)
    volume = volume or VolumeRecord(model, machine.volumes.new_id(machine.now_ms))
    if volume.holder != node:
        volume = next_epoch(machine, volume, node, volume.source)
    machine.volumes.put(replace(volume, keeps=True, takeover=command.process, home=command.home))
    _mark_versions(machine, model)
    _unassign_others(machine, model)
    machine.emit(e.ModelChanged(model))
    return Done()


def check_creation(machine: MachineState, model: str) -> NodeId:
    """Returns the worker that would hold a name's first volume. Raises NotFound, Conflict."""
    serving = machine.registry.get(model)
    machine.roster.require_version(KEEPS_SINCE, "giving files to an app without a path of `--volume`")
    machine.registry.check_not_stopped(model)
    _check_writer(machine, model, serving.version)
    _check_first_use(machine, model)
    if (node := _first_worker(machine, model)) is None:
        raise Conflict(f"{model} has no worker that could hold its files: see `idunno models {model}`")
    return node


def _create(machine: MachineState, command: v.CreateVolume, caller: Caller) -> Done:
    model = command.model
    if machine.volumes.find(model) is not None:
        return Done(changed=False)
    node = check_creation(machine, model)
    volume = VolumeRecord(model, machine.volumes.new_id(machine.now_ms), keeps=True)
    machine.volumes.put(next_epoch(machine, volume, node, 0))
    _mark_versions(machine, model)
    start_again(machine, model)
    return Done()


def _check_volume_is_free(machine: MachineState, model: str, node: NodeId) -> None:
    """Raises Conflict."""
    volume = machine.volumes.find(model)
    if machine.has_volume(model):
        raise Conflict(f"{model} has the files of another process in its volume: see `idunno volume show {model}`")
    if volume is not None and volume.is_written and volume.holder != node:
        raise Conflict(
            f"{model} has an unused volume on {volume.holder_name}: bring it here with `idunno volume move {model} "
            f"{machine.roster.name(node)}`, or give up its files with `idunno volume delete {model}`"
        )
    check_no_replacement(volume)


def _check_writer(machine: MachineState, model: str, version: int) -> None:
    """Raises Conflict."""
    writer, pending = machine.registry.version(model, version), machine.registry.pending(model)
    if writer is None:
        raise Conflict(f"version {version} of {model[:80]} was removed: see `idunno models`")
    if writer.before == NEVER_SERVED or (writer is pending and writer.state != "failed"):
        raise Conflict(f"version {version} of {model} has not taken over: see `idunno models {model}`")
    if machine.configs.of(model).ephemeral:
        raise Conflict(f"{model} is ephemeral: `idunno config {model} --unset ephemeral` keeps its files")
    for record in (writer, machine.registry.get(model)):
        if not machine.may_keep(record):
            raise Conflict(
                f"version {record.version} of {model} counts as stateless: only a web app or a model.py "
                "that is deployed without replicas keeps its files"
            )


def _check_only_serving_is_needed(machine: MachineState, model: str) -> None:
    """Rule 3. Raises Conflict."""
    serving, refusal = machine.registry.get(model), f"with kept files, {model} can run only one version"
    if machine.applications.versions(model):
        raise Conflict(f"{refusal}, but an application pins one: name it there without a version (`idunno app ls`)")
    has_successor = len(machine.volume_versions(model)) > 1
    for record in machine.registry.versions(model):
        if machine.ledger.needs(model, record.version) and (record is not serving or has_successor):
            raise Conflict(f"{refusal}: wait for the jobs of version {record.version} (`idunno jobs`)")


def _end_rollout(machine: MachineState, model: str, writer: int) -> None:
    if machine.registry.rollout(model) is not None:
        old = machine.registry.versions(model)
        machine.registry.end_rollout_for_files(model, writer, machine.now_ms, machine.is_needed)
        machine.update_references(model, old)


def _restart_deploy(machine: MachineState, model: str, holder: NodeId) -> None:
    """What a pending version has loaded lacks the files, so it must not take over with that."""
    pending = machine.registry.pending(model)
    if pending is None or pending.state == "failed":
        return
    if machine.may_keep(pending):
        stays = any(worker.node == holder for worker in pending.workers)
        pending = replace(pending, workers=(WorkerRecord(holder, "assigned", machine.now_ms),) if stays else ())
    else:
        failure = f"{machine.roster.name(holder)}: {stateless_conflict(model)}"
        pending = replace(pending, workers=(), failures=(failure,), failure_is_final=True)
    machine.registry.put(pending, machine.roster.name)


# -- the holder's reports --------------------------------------------------------------------------


def held(machine: MachineState, command: v.InEpoch, caller: Caller) -> VolumeRecord:
    """Raises Conflict."""
    volume = current(machine, command)
    if volume.holder != caller.actor.name or machine.is_lost(volume):
        raise Conflict(f"this node does not hold the volume of {volume.model}: see `idunno volume ls`")
    return volume


def _open(machine: MachineState, command: v.OpenVolume, caller: Caller) -> Done:
    return store(machine, replace(held(machine, command, caller), is_open=True))


def _report(machine: MachineState, command: v.ReportVolume, caller: Caller) -> Done:
    error = command.error[:ERROR_MAX]
    volume = replace(
        held(machine, command, caller), error=error, is_full=command.is_full, is_missing=command.is_missing
    )
    if volume.must_release and (error or volume.is_missing):
        volume = _called_off(volume, f"{volume.holder_name} cannot copy it: {error or 'its folder is missing'}")
    return store(machine, volume)


def _record_copy(machine: MachineState, command: v.RecordCopy, caller: Caller) -> Done:
    return store(machine, _add_copy(machine, held(machine, command, caller), command.copy))


def _add_copy(machine: MachineState, volume: VolumeRecord, copy: VolumeCopy) -> VolumeRecord:
    if copy in (replace(one, is_first_attempt=False) for one in volume.copies):
        return volume
    _check_copy(machine, volume, copy)
    if machine.roster.machine_version < HISTORY_SINCE:
        copies = kept_copies.kept_in_version_9((copy, *volume.copies))
    else:
        copy = replace(copy, is_first_attempt=kept_copies.is_first_attempt(copy, volume.copies))
        limit = kept_copies.space_limit(machine.configs.of(volume.model).volume_limit)
        restored = volume.replacement.copy if volume.replacement else 0
        copies = kept_copies.kept((copy, *volume.copies), machine.now_ms, limit, machine.stored_size, restored)
    return replace(_with_copies(machine, volume, copies), source=copy.number)


def _with_copies(machine: MachineState, volume: VolumeRecord, copies: tuple[VolumeCopy, ...]) -> VolumeRecord:
    """Also removes the files that only its other copies needed."""
    kept = {name for one in copies for name in one.files}
    machine.remove_files([name for one in volume.copies for name in one.files if name not in kept])
    return replace(volume, copies=copies)


def _check_copy(machine: MachineState, volume: VolumeRecord, copy: VolumeCopy) -> None:
    if not volume.is_open or copy.number != volume.next_copy:
        raise Conflict(f"the volume of {volume.model} does not expect copy {copy.number}: make another")
    if not 1 <= len(copy.files) <= v.COPY_FILES_MAX:
        raise InvalidArgument(f"a copy has {len(copy.files)} stored files: it must have 1 to {v.COPY_FILES_MAX}")
    for name in copy.files:
        if not name.startswith(volume_directory(volume.model, volume.id)) or machine.namespace.find(name) is None:
            raise NotFound(f"{name[:200]} is no stored file of this volume: put it first")


# -- moves -----------------------------------------------------------------------------------------


def check_removal(machine: MachineState, node: NodeId) -> None:
    """A volume may have reached the node while it was leaving. Raises Conflict."""
    for volume in machine.volumes.held_by(node):
        if volume.is_written and node in machine.roster.present_nodes():
            name = volume.holder_name
            raise Conflict(f"{name} is running, and holds the volume of {volume.model}: `idunno leave {name}` moves it")
    for volume in machine.volumes.mirrored_by(node):
        present = machine.roster.present_nodes()
        if node in present and (volume.is_yielded or volume.holder not in present):
            raise Conflict(
                f"{volume.secondary_name} has the newest files of {volume.model}, and is about to take over: "
                f"try again after that; see `idunno volume show {volume.model}`"
            )


def _move(machine: MachineState, command: v.MoveVolume, caller: Caller) -> Done:
    volume, target = current(machine, command), machine.roster.node(command.node).node
    if target == volume.target:
        return Done(changed=False)
    if target == volume.holder:
        return store(machine, _called_off(volume, ""))
    check_no_replacement(volume)
    if not volume.is_written:
        return _change_holder(machine, volume, target, volume.source)
    if not volume.is_open:
        raise Conflict(
            f"{volume.holder_name} has the first files of {volume.model}, but has not opened its volume yet: "
            f"try again, or see `idunno volume show {volume.model}`"
        )
    return store(machine, replace(volume, target=target, must_release=False, move_error=""))


def _answer_move(machine: MachineState, command: v.AnswerMove, caller: Caller) -> Done:
    volume = current(machine, command)
    if volume.target != command.node:
        return Done(changed=False)
    return store(machine, _called_off(volume, command.error) if command.error else replace(volume, must_release=True))


def _called_off(volume: VolumeRecord, why: str) -> VolumeRecord:
    return replace(volume, target=None, must_release=False, move_error=why[:ERROR_MAX])


def _release(machine: MachineState, command: v.ReleaseVolume, caller: Caller) -> Done:
    volume = held(machine, command, caller)
    if not volume.must_release:
        raise Conflict(f"the move of the volume of {volume.model} was called off: see `idunno volume ls`")
    if volume.secondary is not None:
        raise Conflict(f"{volume.secondary_name} may have newer files of {volume.model}: drop that secondary first")
    if command.copy is not None:
        volume = _add_copy(machine, volume, command.copy)
    return _change_holder(machine, volume, volume.target, volume.source)


# -- restoring and deleting ------------------------------------------------------------------------


def check_no_replacement(volume: VolumeRecord | None) -> None:
    """Raises Conflict."""
    if volume is not None and volume.open_replacement is not None:
        model = volume.model
        raise Conflict(f"the files of {model} are being replaced: wait for that; see `idunno volume show {model}`")


def check_restore(machine: MachineState, volume: VolumeRecord, number: int) -> VolumeCopy:
    """Returns that copy, or for 0 the one that is closest to the lost files. Raises Conflict,
    NotFound."""
    model, holder = volume.model, volume.holder_name
    if volume.secondary is not None and (volume.is_yielded or volume.is_missing or machine.is_lost(volume)):
        name = volume.secondary_name
        raise Conflict(
            f"{name} has newer files of {model} than any copy, and takes over by itself once it runs: "
            f"if that machine is lost for good too, let an admin run `idunno remove {name}` first"
        )
    if volume.is_written and not volume.is_missing and not machine.is_lost(volume):
        raise Conflict(
            f"{holder} holds the volume of {model}, and may have newer files than any copy: "
            f"if that machine is lost for good, let an admin run `idunno remove {holder}` first"
        )
    if not volume.copies:
        raise NotFound(f"the volume of {model} has no copy: `idunno volume delete {model}` starts with a new volume")
    return kept_copy(volume, number or volume.source)


def kept_copy(volume: VolumeRecord, number: int) -> VolumeCopy:
    """Raises NotFound."""
    if (copy := volume.copy(number)) is None:
        raise NotFound(f"the volume of {volume.model} has no such copy: see `idunno volume show {volume.model}`")
    return copy


def _restore(machine: MachineState, command: v.RestoreVolume, caller: Caller) -> Done:
    def restore() -> Done:
        volume = current(machine, command)
        return _change_holder(machine, volume, None, check_restore(machine, volume, command.copy).number)

    return machine.once(command, command.model, caller, restore)


def _delete_copy(machine: MachineState, command: v.DeleteCopy, caller: Caller) -> Done:
    def delete() -> Done:
        volume = machine.volumes.get(command.model)
        copy = kept_copy(volume, command.copy)
        check_no_replacement(volume)
        if copy.number in (volume.source, volume.newest_copy):
            raise Conflict(
                f"{volume.model} needs copy {copy.number} if its holder is lost: delete it after the files have changed"
            )
        return store(machine, _with_copies(machine, volume, tuple(one for one in volume.copies if one is not copy)))

    return machine.once(command, command.model, caller, delete)


def _delete(machine: MachineState, command: v.DeleteVolume, caller: Caller) -> Done:
    def delete() -> Done:
        volume = machine.volumes.get(command.model)
        if machine.has_volume(command.model):  # its process has the files
            _unassign_all(machine, command.model)
        remove_volume(machine, volume)
        _mark_versions(machine, command.model)
        start_again(machine, command.model)
        return Done()

    return machine.once(command, command.model, caller, delete)


def remove_volume(machine: MachineState, volume: VolumeRecord) -> None:
    """Forget the volume and its copies. The holder then deletes its folder."""
    directory = volume_directory(volume.model, volume.id)
    machine.volumes.remove(volume.model)
    machine.namespace.abort_below(directory)
    while names := machine.namespace.names(directory, "", NAMES_SLICE)[0]:
        machine.remove_files(names)


HANDLERS: Final[Handlers] = {
    v.KeepFiles: _keep_files,
    v.CreateVolume: _create,
    v.OpenVolume: _open,
    v.ReportVolume: _report,
    v.RecordCopy: _record_copy,
    v.MoveVolume: _move,
    v.AnswerMove: _answer_move,
    v.ReleaseVolume: _release,
    v.RestoreVolume: _restore,
    v.DeleteCopy: _delete_copy,
    v.DeleteVolume: _delete,
}
