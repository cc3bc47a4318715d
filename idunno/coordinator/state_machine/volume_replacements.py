"""The handlers that replace the files of a living holder (decision 101). The rules of machine.py
apply."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, InvalidArgument, NotFound, PermissionDenied
from idunno.coordinator.state_machine import model_changes
from idunno.coordinator.state_machine.config_changes import is_anothers
from idunno.coordinator.state_machine.fitting import why_volume_is_away
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.commands import Rollback
from idunno.coordinator.state_machine.schema.effects import ModelChanged
from idunno.coordinator.state_machine.schema.names import upload_name
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED, deployer_of
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.volumes import Replacement, VolumeCopy, VolumeRecord
from idunno.coordinator.state_machine.state.registry import ERROR_MAX
from idunno.coordinator.state_machine.volume_changes import (
    check_no_jobs,
    check_no_replacement,
    current,
    held,
    kept_copy,
    store,
)
from idunno.models.hosted.volumes import KEEPS_SINCE, SECONDARIES_SINCE
from idunno.wire.calls import Actor, Role

RESET_PATHS_MAX: Final = 100
NAME_BYTES_MAX: Final = 1_000


def check_replacement(machine: MachineState, volume: VolumeRecord) -> None:
    """Raises Conflict unless its holder can replace the files now."""
    model = volume.model
    refusal = f"the files of {model} cannot be replaced now"
    check_no_replacement(volume)
    if why := why_volume_is_away(machine, model):
        raise Conflict(f"{refusal}, because {why}")
    if not volume.is_open or volume.target or volume.is_missing or volume.holder not in machine.roster.present_nodes():
        raise Conflict(f"{refusal}, because its volume is not ready: see `idunno volume show {model}`")
    if volume.is_yielded:
        raise Conflict(f"{refusal}, because {volume.secondary_name} is taking over: try again")
    if len(machine.volume_versions(model)) > 1:
        raise Conflict(f"{refusal}, because another version is starting: wait for it, and try again")


def check_reset(machine: MachineState, names: Sequence[str]) -> None:
    """Raises Conflict, InvalidArgument."""
    machine.roster.require_version(KEEPS_SINCE, "`idunno volume reset`")
    if not 1 <= len(names) <= RESET_PATHS_MAX:
        raise InvalidArgument(f"these are {len(names):,} paths: give 1 to {RESET_PATHS_MAX}, or name their folder")
    for name in names:
        if not name:
            raise InvalidArgument("name a file or folder of the app: `idunno volume delete` gives up all of them")
        is_plain = {"", ".", ".."}.isdisjoint(name.split("/")) and "\0" not in name
        if not is_plain or len(name.encode(errors="replace")) > NAME_BYTES_MAX:
            raise InvalidArgument(
                f"{name[:80]!r} is no path of a kept file: write one as the app sees it, such as data/notes.csv or "
                f"~/.store, in at most {NAME_BYTES_MAX:,} bytes and without `..`"
            )


def check_uploader(machine: MachineState, model: str, actor: Actor) -> None:
    """An app may run what it finds in its files, as it may what its variables name. Raises
    PermissionDenied."""
    serving = machine.registry.get(model)
    if not actor.may(Role.ADMIN) and is_anothers(serving, actor):
        raise PermissionDenied(
            f"version {serving.version} of {model} has a GPU, or secrets of {deployer_of(serving)}, so you may not "
            "give it files: ask an admin, or deploy a version yourself first"
        )


def rollback_version(machine: MachineState, model: str, copy: VolumeCopy) -> int:
    """The version that served at the copy; 0 if it serves now. Raises NotFound, Conflict."""
    version = machine.registry.version(model, copy.version)
    if version is None or version.denied or version.before == NEVER_SERVED:
        raise NotFound(f"the version of copy {copy.number} is not known, or cannot serve: see `idunno models {model}`")
    if version is machine.registry.get(model):
        return 0
    machine.registry.check_not_stopped(model)
    check_no_jobs(machine, model)
    model_changes.check_version_may_sleep(machine, model, copy.version)
    return copy.version


def _begin(machine: MachineState, command: v.ReplaceFiles, caller: Caller) -> Done:
    def begin() -> Done:
        volume, version = current(machine, command), 0
        check_replacement(machine, volume)
        if machine.roster.machine_version >= SECONDARIES_SINCE:  # a promotion would bring the old files back
            volume = volume.in_next_pairing("its files were replaced", machine.now_ms)
        if command.reset:
            check_reset(machine, command.reset)
            return store(machine, replace(volume, replacement=Replacement(caller.request, reset=command.reset)))
        if command.copy:
            copy = kept_copy(volume, command.copy)
            files = copy.files
            if command.with_rollback:
                version = rollback_version(machine, volume.model, copy)
        else:
            files = (_checked_upload(machine, volume.model, caller),)
        return store(machine, replace(volume, replacement=Replacement(caller.request, files, command.copy, version)))

    return machine.once(command, command.model, caller, begin)


def _checked_upload(machine: MachineState, model: str, caller: Caller) -> str:
    """Its name. The holder may read any file, so this must be the caller's own."""
    check_uploader(machine, model, caller.actor)
    name = upload_name(model, caller.request)
    upload = machine.namespace.find(name)
    if upload is None or upload.owner != caller.actor.name:
        raise NotFound(f"your upload for {model} is gone: run `idunno volume put` again")
    return name


def _end(machine: MachineState, command: v.EndReplacement, caller: Caller) -> Done:
    volume = held(machine, command, caller)
    replacement, error = volume.open_replacement, command.error[:ERROR_MAX]
    if replacement is None or replacement.request != command.request:
        return Done(changed=False)
    if not replacement.copy:
        machine.remove_files(list(replacement.files))
    ended = replace(replacement, files=(), reset=())
    if not error:
        volume = replace(volume, source=replacement.copy or volume.source, replacement=ended)
        machine.volumes.put(volume)  # or its own rollback would be refused
        error = _start_again(machine, volume, replacement.version, caller)
    machine.volumes.put(replace(volume, replacement=replace(ended, error=error)))
    machine.emit(ModelChanged(volume.model))
    return Done()


def _start_again(machine: MachineState, volume: VolumeRecord, version: int, caller: Caller) -> str:
    """A version may have failed because of the old files. Returns why `version` cannot serve."""
    if not version or volume.holder is None:
        machine.retry_failed(volume.model)
        return ""
    try:
        model_changes.HANDLERS[Rollback](machine, Rollback(volume.model, version, (volume.holder,)), caller)
    except (Conflict, NotFound) as error:
        return f"its files are restored, but not its version: {error}"[:ERROR_MAX]
    return ""


HANDLERS: Final[Handlers] = {v.ReplaceFiles: _begin, v.EndReplacement: _end}
