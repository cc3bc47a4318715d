"""A volume as users see it."""

from __future__ import annotations

from idunno.base.times import iso_time
from idunno.coordinator.state_machine.fitting import why_volume_is_away
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.kept_copies import space_limit, space_of
from idunno.coordinator.state_machine.schema.volumes import VolumeCopy, VolumeRecord
from idunno.features.volumes.api import VolumeCopyInfo, VolumeInfo


def state_of(machine: MachineState, volume: VolumeRecord) -> str:
    """As in VolumeInfo."""
    if not volume.is_written:
        return "starting"
    if volume.is_missing or machine.is_lost(volume):
        return "lost"
    if volume.holder not in machine.roster.present_nodes():
        return "away"
    if not volume.is_open:
        return "starting"
    if volume.open_replacement is not None:
        return "restoring"
    return "moving" if volume.target else "ready"


def volume_info(machine: MachineState, volume: VolumeRecord, now_ms: int, size: int | None = None) -> VolumeInfo:
    config = machine.configs.of(volume.model)
    replacement_error = volume.replacement.error if volume.replacement else ""
    reasons = (
        why_volume_is_away(machine, volume.model),
        volume.target and f"it moves to {machine.roster.name(volume.target)}",
        volume.error and f"{volume.holder_name} cannot {'copy' if volume.is_open else 'open'} it: {volume.error}",
        volume.move_error and f"its last move was called off: {volume.move_error}",
        replacement_error and f"its last restore, put or reset has failed; {replacement_error}",
        "it is full" if volume.is_full else "",
    )
    return VolumeInfo(
        model=volume.model,
        paths=list(config.volumes),
        state=state_of(machine, volume),
        node=volume.holder_name,
        epoch=volume.epoch,
        limit=config.volume_limit,
        copies=[copy_info(copy, now_ms) for copy in volume.copies],
        size=size,
        reason="; ".join(filter(None, reasons)),
        copies_size=space_of(volume.copies, machine.stored_size),
        copies_limit=space_limit(config.volume_limit),
        keeps=_keeps(machine, volume.model),
    )


def _keeps(machine: MachineState, model: str) -> bool:
    serving = machine.registry.find(model)
    return machine.has_only_kept_files(model) or (
        machine.has_volume(model) and serving is not None and machine.may_keep(serving)
    )


def copy_info(copy: VolumeCopy, now_ms: int) -> VolumeCopyInfo:
    age_s = max(0, now_ms - copy.at_ms) / 1000
    return VolumeCopyInfo(
        copy.number,
        iso_time(copy.at_ms),
        age_s,
        copy.size,
        copy.precedes_rollout,
        copy.precedes_restore,
        copy.version,
        copy.consistency,
    )
