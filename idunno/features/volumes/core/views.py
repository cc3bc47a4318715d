"""A volume as users see it."""

from __future__ import annotations

from idunno.base.times import iso_time
from idunno.coordinator.state_machine.fitting import why_volume_is_away
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.kept_copies import space_limit, space_of
from idunno.coordinator.state_machine.schema.volumes import VolumeCopy, VolumeRecord
from idunno.features.volumes.api import UNREACHABLE_STATES, Usage, VolumeCopyInfo, VolumeInfo
from idunno.models.hosted.volumes import SECONDARIES_SINCE


def state_of(machine: MachineState, volume: VolumeRecord) -> str:
    """As in VolumeInfo."""
    if not volume.is_written:
        return "starting"
    present = machine.roster.present_nodes()
    is_held = volume.holder in present and not volume.is_missing
    if volume.secondary is not None and (volume.is_yielded or not is_held):
        if volume.secondary not in present:
            return "away"
        return "moving" if is_held else "failing-over"
    if volume.is_missing or machine.is_lost(volume):
        return "lost"
    if not is_held:
        return "away"
    if not volume.is_open:
        return "starting"
    if volume.open_replacement is not None:
        return "restoring"
    return "moving" if volume.target else "ready"


def volume_info(machine: MachineState, volume: VolumeRecord, now_ms: int, usage: Usage | None = None) -> VolumeInfo:
    config = machine.configs.of(volume.model)
    state = state_of(machine, volume)
    is_taking_over = state == "failing-over" or (state == "moving" and not volume.target)
    replacement_error = volume.replacement.error if volume.replacement else ""
    reasons = (
        why_volume_is_away(machine, volume.model),
        f"{volume.secondary_name} is taking over from {volume.holder_name}" * is_taking_over,
        volume.target and f"it moves to {machine.roster.name(volume.target)}",
        volume.error and f"{volume.holder_name} cannot {'copy' if volume.is_open else 'open'} it: {volume.error}",
        volume.move_error and f"its last move was called off: {volume.move_error}",
        replacement_error and f"its last restore, put or reset has failed; {replacement_error}",
        "it is full" if volume.is_full else "",
    )
    return VolumeInfo(
        model=volume.model,
        paths=list(config.volumes),
        state=state,
        node=volume.holder_name,
        epoch=volume.epoch,
        limit=config.volume_limit,
        copies=[copy_info(copy, now_ms) for copy in volume.copies],
        size=usage.size if usage else None,
        reason="; ".join(filter(None, reasons)),
        copies_size=space_of(volume.copies, machine.stored_size),
        copies_limit=space_limit(config.volume_limit),
        keeps=_keeps(machine, volume.model),
        secondary=volume.secondary_name or None,
        why_no_secondary=_why_no_secondary(machine, volume, usage),
    )


def why_secondary_is_ruled_out(machine: MachineState, model: str) -> str:
    """What the cluster or the name's settings have against one; "" if the holder decides."""
    if machine.configs.of(model).no_secondary:
        return f"it is turned off, until `idunno config {model} --unset no-secondary`"
    if len(machine.roster.nodes()) == 1:
        return "the cluster has only one node, so add another"
    if machine.roster.machine_version < SECONDARIES_SINCE:
        return "it needs `idunno upgrade`, and then a restart of the app"
    return "" if machine.has_volume(model) else "the volume is unused"


def _why_no_secondary(machine: MachineState, volume: VolumeRecord, usage: Usage | None) -> str:
    if volume.secondary is not None:
        return ""
    if why := why_secondary_is_ruled_out(machine, volume.model):
        return why
    if state_of(machine, volume) in UNREACHABLE_STATES:
        return "it had none when its holder went away"
    if volume.filling is not None:
        sent, total = usage.filled if usage else (0, 0)
        progress = f", and has {sent:,} of {total:,} files and folders" if total else ""
        return f"{machine.roster.name(volume.filling)} is being filled{progress}"
    return volume.no_secondary or ("it gets one when the app next starts" if volume.takeover else "one is being chosen")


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
