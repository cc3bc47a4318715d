# Everything with which a node runs user code: sandboxes, model environments and trainings.
from __future__ import annotations

import os
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from idunno.base.disk import Space
from idunno.base.ids import Index, NodeId
from idunno.base.tasks import Tasks
from idunno.coordinator.state_machine.schema.effects import Effect, ModelChanged, RosterChanged, VersionMade
from idunno.features.training.api import CONVERSION, PREFIX
from idunno.features.training.service.attempt import Attempts
from idunno.features.training.service.handlers import TrainingService
from idunno.features.training.service.output import OutputBuffer
from idunno.features.training.service.records import Records
from idunno.features.training.service.trainer import Trainer
from idunno.node.directory.config import NodeConfig, parse_size
from idunno.node.members.introduction import Introduction
from idunno.node.services.container_support import ContainerCheck
from idunno.node.services.container_survey import ContainerSurvey
from idunno.node.services.held_volumes import HeldVolumes
from idunno.node.services.image_room import ImageRoom
from idunno.node.system.context import NodeContext
from idunno.node.system.memory import Memory
from idunno.sandbox.host.limits import Limits
from idunno.sandbox.host.memory_guard import MemoryGuard
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.scheduler.core.placement.holders import eligible
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.core.training_names import CONVERSIONS, TRAININGS
from idunno.worker.caches import CacheSweeper
from idunno.worker.discarded.following import Follower
from idunno.worker.discarded.sets import DiscardedSets
from idunno.worker.environments.environments import Environments
from idunno.worker.hosting.model_code import ModelCode

if TYPE_CHECKING:
    from idunno.worker.environments.fetched_store import FetchedStore
    from idunno.worker.images.images import Images

FETCHED: Final = "fetched"
IMAGE_RECORDS: Final = "image-records"
MEMORY_PERCENT: Final = 80
"""One process's share of the node's memory: a model that is tried alone must leave some."""
ROWS_BYTES: Final = 500 * 10**6
"""What a process may take beyond `model_memory`, for the rows that it computes."""


def node_sandboxes(directory: Path, config: NodeConfig, memory: Memory) -> Sandboxes:
    of_one = memory.usable() * MEMORY_PERCENT // 100
    if config.model_memory:
        of_one = parse_size("model_memory", config.model_memory) + ROWS_BYTES
    disk = os.statvfs(directory)
    space = Space(disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize)
    floor_bytes = SdfsConfig(floor_bytes=config.disk_reserve_bytes).floor(space)
    limits = Limits(of_one, parse_size("sandbox_disk", config.sandbox_disk), store_floor_bytes=floor_bytes)
    guard = MemoryGuard(memory.usable(), lambda: memory.available(with_swap=True))
    return Sandboxes(str(directory), limits, is_on=config.sandbox, guard=guard)


def _why_no_mount(directory: str) -> str:
    from idunno.sandbox.secondary import probe  # it would slow the node's start

    return probe.why_not(directory, in_container=True)


def _why_no_containers() -> str:
    from idunno.sandbox.containers.requirements import why_not  # it would slow the node's start

    return why_not()


class UserCode:
    """`sandboxes`: None in a simulated world, whose models bring no code."""

    def __init__(
        self,
        node: NodeContext,
        config: NodeConfig,
        introduction: Introduction,
        *,
        sandboxes: Sandboxes | None,
        cores: int,
    ) -> None:
        machine = node.machine
        self._node, self._config, self._sandboxes = node, config, sandboxes
        self.of_models = ModelCode()
        self._trainers: list[Trainer] = []
        self._tasks = Tasks()
        self._images: Images | None = None
        self._fetched: FetchedStore | None = None
        self.containers: ContainerCheck | None = None
        self.discarded: DiscardedSets | None = None
        self.volumes: HeldVolumes | None = None
        if sandboxes is not None:
            self.discarded = sets = DiscardedSets(
                node.id, sandboxes.directory, sandboxes.limits, node.cluster, node.wall_ms
            )
            node.channels.folders.writes = Follower(sets, node.cluster)
            node.applier.subscribe(lambda index, effect: sets.on_change(getattr(effect, "model", "")), ModelChanged)
            self.volumes = HeldVolumes(node, sandboxes.directory, sets)
            self.containers = ContainerCheck(
                node,
                introduction,
                config.containers,
                _why_no_containers,
                lambda: sandboxes.podman.trial(),
                lambda: _why_no_mount(sandboxes.directory),
            )
            ContainerSurvey(node)
            ImageRoom(node, sandboxes, lambda: self._images)
            bytes_max = parse_size("environments_disk", config.environments_disk)
            self.of_models = environments = Environments(
                sandboxes,
                node.files,
                machine,
                bytes_max=bytes_max,
                model_network=config.model_network,
                images=partial(self._started_images, sandboxes),
                fetched=partial(self._started_fetched, sandboxes),
                admit_container=self.containers.admit,
            )
            records = Records(node.files, machine)
            attempts = Attempts(node, sandboxes, environments, cores=cores)
            self._trainers = [
                Trainer(
                    node, records, attempts, prefix=prefix, eligible=self._eligible, takes=environments.takes_code_of
                )
                for prefix in (PREFIX, CONVERSION)
            ]
            TrainingService(node, records, self._output)
            node.applier.subscribe(self._follow, VersionMade, RosterChanged)

    def start(self) -> None:
        if self.discarded is not None:
            self.discarded.open()
        if self.volumes is not None:
            self.volumes.open()
        if self.containers is not None:
            self.containers.start()
        if self._sandboxes is not None:
            self._tasks.begin(self._sandboxes.remove_leftovers(), "removal of old sandboxes")
            self._tasks.begin(self._sweep_caches(self._sandboxes), "sweep of cache directories")
        if isinstance(self.of_models, Environments):
            self._tasks.begin(self.of_models.sweep_for_ever(), "sweep of environments")
        if self._sandboxes is not None and Path(self._sandboxes.directory, IMAGE_RECORDS).exists():
            self._started_images(self._sandboxes)  # it removes what is no longer needed
        if self._sandboxes is not None and Path(self._sandboxes.directory, FETCHED).exists():
            self._started_fetched(self._sandboxes)  # likewise
        for trainer in self._trainers:
            trainer.start()

    async def stop(self) -> None:
        await self._tasks.end()
        if self.volumes is not None:
            await self.volumes.close()
        if self.discarded is not None:
            await self.discarded.close()
        if self.containers is not None:
            await self.containers.stop()
        for trainer in self._trainers:
            await trainer.stop()

    async def _sweep_caches(self, sandboxes: Sandboxes) -> None:
        sweeper = CacheSweeper(sandboxes.podman, self._node.cluster)
        self._node.applier.subscribe(lambda index, effect: sweeper.on_change(), ModelChanged)
        await sweeper.sweep_for_ever()

    def _started_images(self, sandboxes: Sandboxes) -> Images:
        """A node that has never had an image imports none of this."""
        from idunno.worker.images.images import Images
        from idunno.worker.images.store import ImageStore

        if self._images is None:
            store = ImageStore(Path(sandboxes.directory, IMAGE_RECORDS), sandboxes.podman)
            self._images = images = Images(store, self._node.files, self._node.cluster)
            self._node.applier.subscribe(lambda index, effect: images.models_changed(), ModelChanged)
            self._tasks.begin(images.sweep_for_ever(), "sweep of images")
        return self._images

    def _started_fetched(self, sandboxes: Sandboxes) -> FetchedStore:
        from idunno.worker.environments.fetched_store import FetchedStore

        if self._fetched is None:
            self._fetched = FetchedStore(Path(sandboxes.directory, FETCHED), self._node.files, self._node.cluster)
            self._tasks.begin(self._fetched.sweep_for_ever(), "sweep of fetched files")
        return self._fetched

    def _output(self, training: str) -> OutputBuffer | None:
        return next(filter(None, (trainer.output(training) for trainer in self._trainers)), None)

    def _eligible(self) -> list[NodeId]:
        leader = self._node.driver.leader or NodeId("")
        return eligible(self._node.machine.roster.nodes(), leader, self._config.scheduler_works)

    def _follow(self, index: Index, effect: Effect) -> None:
        if not isinstance(effect, VersionMade) or effect.name.startswith((TRAININGS, CONVERSIONS)):
            for trainer in self._trainers:
                trainer.wake()
