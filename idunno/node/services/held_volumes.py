"""Connects the hosts of models, and the holder's RPCs, to the volumes on this node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from idunno.base.errors import ModelFailed
from idunno.base.ids import Index
from idunno.base.os_errors import exists
from idunno.coordinator.state_machine.schema.effects import Effect, ModelChanged
from idunno.features.volumes.api import HOLDER_COPY, HOLDER_LAYOUT, HOLDER_USAGE, PATH_BASE, Layout, PathBase, Usage
from idunno.node.system.context import NodeContext
from idunno.sandbox.volumes.layout import FIXED_PATHS, VOLUMES
from idunno.scheduler.api.calls import ByModel
from idunno.scheduler.state.unconfined import runs_code
from idunno.wire.calls import Call, Empty
from idunno.worker.core.model_memory import Key
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.discarded.sets import DiscardedSets
from idunno.worker.hosting.volume_access import EndProcess, Spawn, VolumeAccess, VolumeBusy
from idunno.worker.processes.runner import Runner

if TYPE_CHECKING:
    from idunno.worker.volumes.held import HeldVolume
    from idunno.worker.volumes.holder import Holder
    from idunno.worker.volumes.holding import Holding

POLL_S: Final = 0.1
OPENING_S: Final = 10.0
NOT_HELD: Final = "no leader has confirmed that this node holds its volume: see `idunno volume ls`"


class HeldVolumes(VolumeAccess):
    """`directory`: the node's."""

    def __init__(self, node: NodeContext, directory: str, discarded: DiscardedSets) -> None:
        self._node, self._folder, self._discarded = node, Path(directory, VOLUMES), discarded
        self._holder: Holder | None = None
        self._ends: dict[Key, EndProcess] = {}  # also of processes without a volume, which may get one
        self._is_running = False
        node.applier.subscribe(self._follow, ModelChanged)
        node.server.register(HOLDER_COPY, self._copy)
        node.server.register(HOLDER_LAYOUT, self._layout)
        node.server.register(HOLDER_USAGE, self._usage)
        node.server.register(PATH_BASE, self._path_base)

    def open(self) -> None:
        self._is_running = True
        self._begin_if_needed(has_folders=exists(self._folder))

    async def close(self) -> None:
        self._is_running = False
        if self._holder is not None:
            await self._holder.close()

    def is_needed(self, key: Key) -> bool:
        if not self._node.machine.has_volume(key[0]):
            return False
        version = self._node.machine.registry.version(*key)
        return version is None or runs_code(version.runtime)

    def obstacle(self, key: Key) -> str:
        if not self.is_needed(key):
            return self._discarded.keeper.obstacle(key[0])
        volume = self._find(key[0])
        return NOT_HELD if volume is None else volume.obstacle(key[1])

    async def wait(self, key: Key) -> None:
        while obstacle := self.obstacle(key):
            if (volume := self._find(key[0])) is not None and volume.is_missing and volume.is_rollout(key[1]):
                raise ModelFailed(obstacle)
            await asyncio.sleep(POLL_S)

    @asynccontextmanager
    async def turn(self, key: Key, end: EndProcess, *, may_wait: bool) -> AsyncIterator[bool]:
        self._ends[key] = end
        if not self.is_needed(key):
            await self._discarded.keeper.before_start(key[0])
            if (obstacle := self.obstacle(key)) and not (may_wait or self.is_needed(key)):
                raise VolumeBusy(obstacle)
            may_wait = True  # the volume may be being opened for the files of the last process
            await self.wait(key)
        async with AsyncExitStack() as stack:
            has_volume = False
            while self.is_needed(key):
                try:
                    await stack.enter_async_context(self._get(key[0]).turn(key[1], end))
                    has_volume = True
                    break
                except VolumeBusy:
                    if not may_wait:
                        raise
                await self.wait(key)
            yield has_volume

    async def start(self, key: Key, spec: ProcessSpec, spawn: Spawn) -> Runner:
        return await self._get(key[0]).start(key[1], spec, spawn)

    def leave(self, key: Key) -> None:
        self._ends.pop(key, None)
        if self._holder is not None and key[0] in self._holder.held:
            self._holder.held[key[0]].leave(key[1])

    def opened(self, model: str) -> Holding | None:
        """None: this node does not have the volume's files now."""
        volume = self._find(model)
        return volume.holding if volume is not None and volume.is_open else None

    def _find(self, model: str) -> HeldVolume | None:
        self._begin_if_needed()
        return None if self._holder is None else self._holder.held.get(model)

    def _get(self, model: str) -> HeldVolume:
        if (volume := self._find(model)) is None:
            raise VolumeBusy(NOT_HELD)
        return volume

    async def _after_opening(self, model: str) -> HeldVolume:
        """A command may follow the first kept file at once. Raises VolumeBusy."""
        with suppress(TimeoutError):  # the caller says why it is not open
            async with asyncio.timeout(OPENING_S):
                while self._is_being_opened(model):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
        return self._get(model)

    def _is_being_opened(self, model: str) -> bool:
        volume = self._find(model)
        return self._node.machine.holder_of(model) == self._node.id and (volume is None or volume.is_being_opened)

    def _begin_if_needed(self, *, has_folders: bool = False) -> None:
        node = self._node
        if self._holder is None and self._is_running and (has_folders or node.machine.volumes.held_by(node.id)):
            from idunno.worker.volumes.holder import Holder  # it would slow the start of every node
            from idunno.worker.volumes.holding import HolderNode

            holder = HolderNode(
                node.id, node.cluster, node.files, self._folder, node.now_ms, self._discarded, self._ends
            )
            self._holder = Holder(holder)

    def _follow(self, index: Index, effect: Effect) -> None:
        self._begin_if_needed()
        if self._holder is not None and isinstance(effect, ModelChanged):
            self._holder.on_change(effect.model)

    async def _copy(self, call: Call[ByModel]) -> Empty:
        await (await self._after_opening(call.request.model)).copy_now()
        return Empty()

    async def _layout(self, call: Call[ByModel]) -> Layout:
        return Layout(*await (await self._after_opening(call.request.model)).places())

    async def _path_base(self, call: Call[ByModel]) -> PathBase:
        volume = self._find(call.request.model)
        if volume is None or not await volume.holding.folder.exists():
            return PathBase(str(self._folder))
        return PathBase(str(self._folder), has_epoch=not await volume.holding.folder.has_mark(FIXED_PATHS))

    async def _usage(self, call: Call[ByModel]) -> Usage:
        return Usage(await self._get(call.request.model).size())
