"""The problems of volumes. Every user sees them, so they quote no error, which may name files."""

from __future__ import annotations

from collections.abc import Iterator

from idunno.base.text import sentence
from idunno.base.times import iso_time
from idunno.coordinator.api import Attention
from idunno.coordinator.state_machine.fitting import why_volume_is_away
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord
from idunno.features.volumes.core.views import state_of
from idunno.models.hosted.sizes import exact_size


def volume_problems(machine: MachineState) -> Iterator[Attention]:
    for volume in machine.volumes.records():
        model = volume.model
        if why := _why_down(machine, volume):
            yield _problem(volume, "volume-down", "now", f"{model} is down without its volume", why)
            continue
        if volume.error:
            why = f"If {volume.holder_name} is lost, so are its latest writes. {_last_copy(volume)}"
            yield _problem(volume, "volume-copy", "soon", f"The volume of {model} cannot be copied", why)
        if volume.is_full and machine.has_volume(model):
            limit = exact_size(machine.configs.of(model).volume_limit)
            why = f"Raise its limit of {limit} with `idunno config {model} --volume-size SIZE`."
            yield _problem(volume, "volume-full", "now", f"The volume of {model} is full", why)


def _why_down(machine: MachineState, volume: VolumeRecord) -> str:
    if volume.error and not volume.is_open:
        return f"{volume.holder_name} cannot open the volume."
    if not (why := why_volume_is_away(machine, volume.model)):
        return ""
    if state_of(machine, volume) == "away":
        why += f". If it is lost for good, run `idunno remove {volume.holder_name}` and `idunno volume restore {volume.model}`"
    return f"{sentence(why)} {_last_copy(volume)}"


def _last_copy(volume: VolumeRecord) -> str:
    copy = volume.source_copy
    return f"The last copy is of {iso_time(copy.at_ms)}." if copy else "The volume has no copy."


def _problem(volume: VolumeRecord, kind: str, level: str, title: str, why: str) -> Attention:
    return Attention(level, title, why, f"idunno volume show {volume.model}", model=volume.model, kind=kind)
