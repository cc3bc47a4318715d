"""One node's sets and keeper, over the real state machine, with fake processes and folders."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from idunno.base.errors import NoQuorum
from idunno.sandbox.kept.sets import Summary
from idunno.worker.discarded.folders import described
from idunno.worker.discarded.processes import AppProcess
from idunno.worker.discarded.records import SetRecord
from idunno.worker.discarded.sets import DiscardedSets
from tests.support.state_machine import N1, World
from tests.unit.features.config.support import team
from tests.unit.features.volumes.support import deploy

DATABASE = Summary(["notes.db"], 1, has_data=True, has_database=True)


def data(*names):
    return Summary(names, 1, has_data=True)


class Folder:
    """`at_rest`: what it has between requests, if that is not `written`."""

    def __init__(self, path=Path("process")):
        self.path, self.written, self.at_rest, self.is_held = path, Summary(), None, False
        self.store = self.rename = self.remove = self.remove_files = AsyncMock()

    async def summary(self, loaded_ns):
        found = self.at_rest if self.is_held and self.at_rest is not None else self.written
        await asyncio.sleep(0.001)
        return found

    async def inspected(self, record, mask):
        return described(record, await self.summary(0))


class Runner:
    def __init__(self, folder):
        self.alive, self.is_stopping, self.has_ended_cleanly, self.rests = True, False, False, True
        self.cpu_s = self.last_request_s = 0.0
        self.holds, self.note, self.retire, self._folder = 0, Mock(), AsyncMock(), folder

    @asynccontextmanager
    async def between_requests(self):
        self.holds += 1
        self._folder.is_held = self.rests
        yield self.rests
        self._folder.is_held = False


class Site:
    """Version 1 of the web app `m` serves here."""

    def __init__(self):
        deploy(world := team(World.newest()))
        self.world, self.machine, self.has_leader, self.folders = world, world.machine, True, {}
        self.sets = DiscardedSets(N1, "/nonexistent", Mock(), self, self.wall_ms)
        self.sets._shelf.folder = lambda name: self.folders.setdefault(name, Folder())
        self.sets._sweeper = AsyncMock()
        self.keeper = self.sets.keeper

    async def __aenter__(self):
        self.keeper.open()
        return self

    async def __aexit__(self, *_):
        await self.sets.close()

    def wall_ms(self):
        return 10**9 + int(1000 * asyncio.get_running_loop().time())

    async def read(self, timeout_s):
        if not self.has_leader:
            raise NoQuorum("cut off")

    async def propose(self, command, *, actor, timeout_s):
        await self.read(timeout_s)
        self.world.do(command, actor)
        self.sets.on_change(command.model)

    def record(self, name, **fields):
        version = self.machine.registry.get("m")
        record = (name, "m", version.version, self.machine.roster.cluster, version.request, self.wall_ms() * 10**6)
        return SetRecord(*record, **{"has_data": False, **fields})

    def start(self, name="first"):
        folder = self.folders[name] = Folder()
        process = AppProcess(self.record(name), folder, Runner(folder), SimpleNamespace(container=None))
        process.has_loaded = process.is_web = True
        self.sets.processes[name] = process
        self.sets.on_change("m")
        return process

    async def end(self, process, *, is_clean=False):
        process.runner.alive, process.runner.has_ended_cleanly = False, is_clean
        await self.sets.on_exit(process)

    async def serve(self, process, seconds):
        for _ in range(seconds):
            process.runner.last_request_s += 1
            await asyncio.sleep(1)

    @property
    def kept(self):
        """The process or set whose files the volume takes."""
        return self.machine.volumes.get("m").takeover if self.machine.has_volume("m") else None
