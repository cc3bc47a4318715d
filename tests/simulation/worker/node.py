"""What a node gives its agent: settings, volumes and packages."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext

from idunno.base.tasks import begin
from idunno.sandbox.host.environment import Environment
from idunno.worker.core.process_spec import ProcessSettings, Revision
from idunno.worker.hosting.model_code import ModelCode, Provided
from idunno.worker.hosting.restarts import SettingsSource
from idunno.worker.hosting.volume_access import VolumeAccess, VolumeBusy


class Settings(SettingsSource):
    def __init__(self, apps):
        self._apps, self.volumes = apps, Volumes(apps)

    def revision(self, key):
        return self._apps[key[0]].revision

    async def read(self, assignment):
        app = self._apps[assignment.model]
        variables, volumes = {"REVISION": str(app.revision)}, ("data",) if app.has_volume else ()
        return Revision(app.revision, ProcessSettings(variables, volumes=volumes))


class Packages(ModelCode):
    """Only a model with packages of its own gets a standby."""

    def environment(self, assignment, files, is_first):
        return nullcontext(Provided(Environment("packages")))


class Volumes(VolumeAccess):
    """The turns of worker/volumes/held.py and writer.py, without their files. It also lacks their
    lock on the folder, which would hide a second writer."""

    def __init__(self, apps):
        self._apps, self._turns = apps, defaultdict(asyncio.Lock)
        self._claimants, self._writers, self._ends = {}, {}, {}

    def is_needed(self, key):
        return self._apps[key[0]].has_volume

    def obstacle(self, key):
        if not self.is_needed(key):
            return ""
        name, version = key
        order = self._apps[name].versions
        if version not in order:
            return "only the serving version may use its volume"
        return "a new version has its volume" if self._claimants.get(name) in order[: order.index(version)] else ""

    async def wait(self, key):
        while self.obstacle(key):  # noqa: ASYNC110 - as the real one
            await asyncio.sleep(0.5)

    @asynccontextmanager
    async def turn(self, key, end, *, may_wait):
        async with AsyncExitStack() as stack:
            has_volume = False
            while self.is_needed(key):
                try:
                    await stack.enter_async_context(self._turn(key, end))
                    has_volume = True
                    break
                except VolumeBusy:
                    if not may_wait:
                        raise
                await self.wait(key)
            yield has_volume

    async def start(self, key, spec, spawn):
        self._writers[key[0]] = await spawn(spec)
        return self._writers[key[0]]

    def leave(self, key):
        if self._claimants.get(key[0]) == key[1]:
            del self._claimants[key[0]]

    @asynccontextmanager
    async def _turn(self, key, end):
        name, version = key
        self._check(key)
        last, self._claimants[name] = self._claimants.get(name), version
        if version == self._apps[name].pending and version != last:
            await asyncio.shield(begin(self._copy_before_rollout(key), "copy of a volume"))
        async with self._turns[name]:
            self._check(key)
            await self._end_writer(key)
            self._ends[name] = end
            yield

    async def _copy_before_rollout(self, key):
        """It goes on if the rollout is cancelled."""
        async with self._turns[key[0]]:
            await self._end_writer(key)

    async def _end_writer(self, key):
        writer = self._writers.get(key[0])
        if writer is not None and writer.alive:
            writer.must_yield_volume = writer.key != key
            await self._ends[key[0]](writer)

    def _check(self, key):
        if obstacle := self.obstacle(key):
            raise VolumeBusy(obstacle)
