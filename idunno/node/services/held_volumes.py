"""Connects the hosts of models, and holders' RPCs, to the volumes and secondaries on this node."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from idunno.base.errors import Conflict, ModelFailed
from idunno.base.ids import Index
from idunno.base.os_errors import exists
from idunno.coordinator.state_machine.schema.effects import Effect, ModelChanged, RosterChanged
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
from idunno.worker.secondaries import api as secondary_api

if TYPE_CHECKING:
    from idunno.worker.agent import Agent
    from idunno.worker.secondaries.secondaries import Secondaries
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
        self._secondaries: Secondaries | None = None
        self.agent: Agent | None = None
        """Set it before `open`."""
        self._ends: dict[Key, EndProcess] = {}  # also of processes without a volume, which may get one
        self._is_running = self._is_stopping = False
        node.applier.subscribe(self._follow, ModelChanged, RosterChanged)
        discarded.before_baseline = self._on_loaded
        node.server.take_stream = self._take_stream
        node.server.register(secondary_api.PAIR, self._pair)
        node.server.register(secondary_api.ECHO, _echo)
        node.server.register(HOLDER_COPY, self._copy)
        node.server.register(HOLDER_LAYOUT, self._layout)
        node.server.register(HOLDER_USAGE, self._usage)
        node.server.register(PATH_BASE, self._path_base)

    def open(self) -> None:
        self._is_running = True
        self._begin_if_needed(is_needed=exists(self._folder))

    @property
    def holds_any(self) -> bool:
        return self._holder is not None and bool(self._holder.held)

    def begin_stop(self) -> None:
        self._is_stopping = True
        if self._secondaries is not None:
            self._secondaries.begin_stop()

    async def hand_over(self) -> None:
        if self._holder is not None:
            await self._holder.hand_over()

    async def sync(self) -> None:
        if self._holder is not None:
            await self._holder.sync()

    async def close(self) -> None:
        self._is_running = False
        if self._holder is not None:
            await self._holder.close()
        if self._secondaries is not None:
            await self._secondaries.close()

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

    def _begin_if_needed(self, *, is_needed: bool = False) -> None:
        volumes, me = self._node.machine.volumes, self._node.id
        if self._holder is None and self._is_running and (is_needed or volumes.held_by(me) or volumes.mirrored_by(me)):
            self._begin()

    def _begin(self) -> None:
        from idunno.worker.secondaries.pairing import Pairings  # they would slow the start of every node
        from idunno.worker.secondaries.secondaries import Secondaries
        from idunno.worker.secondaries.surroundings import Surroundings
        from idunno.worker.volumes.holder import Holder
        from idunno.worker.volumes.holding import HolderNode

        assert self.agent is not None
        node, folder = self._node, self._folder
        surroundings = Surroundings(node.peers, str(folder.parent), lambda: node.driver.leader)
        protect = partial(Pairings, surroundings)
        me = HolderNode(node.id, node.cluster, node.files, folder, node.now_ms, self._discarded, self._ends, protect)
        self._holder = Holder(me)
        self._secondaries = Secondaries(me, surroundings, self.agent.code, self.agent.context.cache)

    def _follow(self, index: Index, effect: Effect) -> None:
        self._begin_if_needed()
        if self._holder is None or self._secondaries is None:
            return
        self._secondaries.on_change()
        for model in [effect.model] if isinstance(effect, ModelChanged) else self._holder.held:
            self._holder.on_change(model)

    async def _on_loaded(self, model: str) -> None:
        if (volume := self._find(model)) is not None:
            await volume.writer.protection.on_loaded()

    def _take_stream(self, connection: socket.socket) -> None:
        if self._secondaries is not None:
            self._secondaries.entrance.enter(connection)

    async def _pair(self, call: Call[secondary_api.AskToPair]) -> secondary_api.Invitation:
        self._begin_if_needed(is_needed=True)
        if self._secondaries is None or not self._is_running or self._is_stopping:
            raise Conflict("it is starting or stopping")
        return await self._secondaries.accept(call.peer.node, call.request)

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
        volume = self._get(call.request.model)
        return Usage(await volume.size(), volume.writer.protection.progress)


async def _echo(call: Call[Empty]) -> Empty:
    return Empty()
