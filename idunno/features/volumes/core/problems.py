"""The problems of volumes. Every user sees them, so they quote no error, which may name files."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from idunno.base.text import sentence
from idunno.base.times import iso_time
from idunno.coordinator.api import Attention
from idunno.coordinator.state_machine.fitting import why_volume_is_away
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord
from idunno.features.volumes.core.views import state_of, why_secondary_is_ruled_out
from idunno.models.hosted.sizes import exact_size

UNPAIRED_MS: Final = 120_000
"""A node's restart, and the search for another secondary, take less time."""


def volume_problems(machine: MachineState, now_ms: int) -> Iterator[Attention]:
    for volume in machine.volumes.records():
        model = volume.model
        if why := _why_down(machine, volume):
            yield _problem(volume, "volume-down", "now", f"{model} is down without its volume", why)
            continue
        risk = "" if volume.secondary else f"If {volume.holder_name} is lost, so are its latest writes. "
        if _lacks_secondary(machine, volume, now_ms):
            why = f"{risk}The command shows the cause. To accept that, run `idunno config {model} --no-secondary`."
            yield _problem(volume, "volume-secondary", "soon", f"The volume of {model} has no secondary", why)
        if volume.error:
            why = risk + _last_copy(volume)
            yield _problem(volume, "volume-copy", "soon", f"The volume of {model} cannot be copied", why)
        if volume.is_full and machine.has_volume(model):
            limit = exact_size(machine.configs.of(model).volume_limit)
            why = f"Raise its limit of {limit} with `idunno config {model} --volume-size SIZE`."
            yield _problem(volume, "volume-full", "now", f"The volume of {model} is full", why)


def awaited_secondaries(machine: MachineState, now_ms: int) -> Iterator[str]:
    """Why the cluster has not settled. An operator who restarts one node after another must wait,
    or the next holder has nobody to take over."""
    for volume in machine.volumes.records():
        has_just_lost_one = volume.unpaired_ms and now_ms - volume.unpaired_ms < UNPAIRED_MS
        if (volume.filling or has_just_lost_one) and not why_secondary_is_ruled_out(machine, volume.model):
            yield f"the volume of {volume.model} is getting a secondary"


def _lacks_secondary(machine: MachineState, volume: VolumeRecord, now_ms: int) -> bool:
    is_overdue = volume.is_obstructed and now_ms - volume.unpaired_ms >= UNPAIRED_MS
    return is_overdue and not why_secondary_is_ruled_out(machine, volume.model)


def _why_down(machine: MachineState, volume: VolumeRecord) -> str:
    if volume.error and not volume.is_open:
        return f"{volume.holder_name} cannot open the volume."
    if not (why := why_volume_is_away(machine, volume.model)):
        return ""
    if state_of(machine, volume) == "away":
        why += f". {_way_out(machine, volume)}"
    return f"{sentence(why)} {_last_copy(volume)}"


def _way_out(machine: MachineState, volume: VolumeRecord) -> str:
    restore = f"`idunno volume restore {volume.model}`"
    if volume.secondary is None:
        return f"If it is lost for good, run `idunno remove {volume.holder_name}` and {restore}"
    if machine.is_lost(volume) or volume.is_missing:
        return f"If it is lost for good, run `idunno remove {volume.secondary_name}` and {restore}"
    both = f"{volume.holder_name} and its secondary {volume.secondary_name}"
    return f"Only if both {both} are lost for good, remove them, and run {restore}"


def _last_copy(volume: VolumeRecord) -> str:
    copy = volume.source_copy
    return f"The last copy is of {iso_time(copy.at_ms)}." if copy else "The volume has no copy."


def _problem(volume: VolumeRecord, kind: str, level: str, title: str, why: str) -> Attention:
    return Attention(level, title, why, f"idunno volume show {volume.model}", model=volume.model, kind=kind)
