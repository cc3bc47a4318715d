"""What a deployment takes of its workers' disks, by the replicated state. No worker is asked."""

from __future__ import annotations

from collections import Counter

from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.models.images.paths import IMAGE_FOLDER


def worker_disks(machine: MachineState, model: str) -> dict[str, int]:
    """By node: the bytes of its unpacked images, and of its volume at the last copy."""
    files: dict[str, dict[str, int]] = {}  # by path, so a layer that versions share counts once
    if any(record.needs.container for record in machine.registry.versions(model)):
        for record in machine.versions_in_use(model):
            image = {file.path: file.size for file in record.files if file.path.startswith(IMAGE_FOLDER)}
            for worker in (one for one in record.workers if image and one.state == "ready"):
                files.setdefault(machine.roster.name(worker.node), {}).update(image)
    sizes = Counter({node: sum(own.values()) for node, own in files.items()})
    if (volume := machine.volumes.find(model)) is not None and volume.holder and volume.copies:
        sizes[volume.holder_name] += volume.copies[0].size
    return dict(sorted((+sizes).items()))
