"""When a volume moves by itself, and where to. Only its secondary takes it from a silent holder."""

from __future__ import annotations

from collections.abc import Callable

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.records import ModelRecord, may_work
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord
from idunno.features.volumes.core.views import state_of

type Able = Callable[[ModelRecord], list[NodeId]]
"""The present nodes that could run a version."""


def why_move(machine: MachineState, volume: VolumeRecord, able: Able) -> str:
    """Why the volume needs another holder; "" if it stays."""
    if volume.holder is None or state_of(machine, volume) not in ("starting", "ready"):
        return ""
    if volume.is_written and not volume.is_open:
        return ""  # only its holder has the first kept files
    if volume.holder not in machine.roster.present_nodes():
        return f"{volume.holder_name} went away before it opened the volume"
    if volume.error and not volume.is_open:
        return f"{volume.holder_name} cannot open the volume"
    versions = versions_using(machine, volume)
    if not versions or volume.holder in able(versions[0]):
        return ""
    if versions[0].needs.container and machine.roster.resources(volume.holder).containers is None:
        return ""  # it has just started, and still checks its Podman
    return f"{volume.holder_name} cannot run version {versions[0].version}"


def why_call_off(machine: MachineState, volume: VolumeRecord) -> str:
    """Why its move cannot go on; "" if it can, or there is none."""
    present = machine.roster.present_nodes()
    if volume.target is None:
        return ""
    if volume.target not in present:
        return f"{machine.roster.name(volume.target)} went away"
    return "" if volume.holder in present else f"{volume.holder_name} went away"


def versions_using(machine: MachineState, volume: VolumeRecord) -> list[ModelRecord]:
    """The next version comes first. There is none if the volume is unused."""
    return [version for version in machine.volume_versions(volume.model) if version.configured.has_volume]


def targets(machine: MachineState, volume: VolumeRecord, able: Able, now_ms: int) -> list[NodeId]:
    """The nodes that could take it, best first. One that also runs the serving version is better,
    since the next one may fail. Its secondary already has the files."""
    fitting = [able(version) for version in versions_using(machine, volume)] or [list(machine.roster.present_nodes())]

    def rank(node: NodeId) -> tuple[bool, bool, bool, int]:
        is_paused = not may_work(machine.roster.node(node), now_ms)
        return node not in fitting[-1], is_paused, node != volume.secondary, len(machine.volumes.held_by(node))

    return sorted((node for node in fitting[0] if node != volume.holder), key=rank)
