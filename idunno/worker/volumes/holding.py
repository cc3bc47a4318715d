"""What the parts that serve one held volume share: its record, folder and lease."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from idunno.base.errors import Conflict
from idunno.base.ids import NodeId
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.schema.volumes import VolumeCommand, VolumeRecord
from idunno.sdfs.client.file_client import FileClient
from idunno.wire.calls import Actor, Role
from idunno.worker.core.model_memory import Key
from idunno.worker.discarded.sets import DiscardedSets
from idunno.worker.hosting.volume_access import EndProcess
from idunno.worker.volumes.folders import Epoch, VolumeFolder
from idunno.worker.volumes.protection import Protected, Protection

PROPOSE_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class HolderNode:
    """The node that holds volumes."""

    id: NodeId
    cluster: Log
    files: FileClient
    folder: Path  # of all its volumes
    now_ms: Callable[[], int]  # state machine time
    sets: DiscardedSets
    ends: Mapping[Key, EndProcess]  # how each version ends its process
    protect: Callable[[Holding, Protected], Protection] = lambda holding, volume: Protection()

    async def propose(self, command: VolumeCommand) -> None:
        """Returns when this node has applied it. Raises IdunnoError."""
        await self.cluster.propose(command, actor=Actor(self.id, Role.NODE), timeout_s=PROPOSE_S)
        await self.cluster.read(PROPOSE_S)


def lease_clock_s() -> float:
    """Unlike the loop's clock, it runs on while the machine is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Holding:
    """One epoch of a volume, on its holder."""

    def __init__(self, node: HolderNode, epoch: Epoch) -> None:
        self.node, self.epoch, self.model = node, epoch, epoch.model
        self.machine, self.folder = node.cluster.machine, VolumeFolder(node.folder, epoch)
        self.lease_ends_s = 0.0

    @property
    def is_current(self) -> bool:
        """Whether this node's log still has this epoch."""
        record = self.machine.volumes.find(self.model)
        if record is None or self.machine.is_lost(record):
            return False
        return (record.model, record.id, record.epoch) == self.epoch and record.holder == self.node.id

    @property
    def has_lease(self) -> bool:
        return self.is_current and lease_clock_s() < self.lease_ends_s

    @property
    def record(self) -> VolumeRecord:
        """Raises Conflict."""
        if not self.is_current:
            raise Conflict(f"the volume of {self.model} was moved or deleted meanwhile: see `idunno volume ls`")
        return self.machine.volumes.get(self.model)

    @property
    def limit(self) -> int:
        return self.machine.configs.of(self.model).volume_limit

    @property
    def keeps(self) -> bool:
        """Whether its process gets the kept files, beside those of the declared paths."""
        return not self.machine.configs.of(self.model).ephemeral

    async def propose(self, command: VolumeCommand) -> None:
        await self.node.propose(command)
