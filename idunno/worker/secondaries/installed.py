"""Keeps a volume's versions installed on its secondary, so that a promotion needs no download."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.scheduler.core.placement.assignments import assignment_of
from idunno.sdfs.core.environment_names import is_wheel
from idunno.worker.hosting.model_code import ModelCode
from idunno.worker.storage.cache import Cache
from idunno.worker.storage.model_files import ModelFiles

log = logging.getLogger("idunno.worker")

RETRY_S: Final = 30.0


class Installed:
    """The versions of one name. It makes no host, since the one that serves after a promotion would
    have to wait for that."""

    def __init__(self, code: ModelCode, cache: Cache) -> None:
        self._code, self._cache = code, cache
        self._kept: dict[int, asyncio.Task[None]] = {}
        self._tasks = Tasks()

    def keep(self, versions: Sequence[ModelRecord]) -> None:
        """These, and no others."""
        for number in self._kept.keys() - {one.version for one in versions}:
            self._kept.pop(number).cancel()
        for one in versions:
            if one.version not in self._kept and one.state != "failed":
                self._kept[one.version] = self._tasks.begin(self._keep(one), f"installation of {one.model}")

    async def close(self) -> None:
        await self._tasks.end()

    async def _keep(self, version: ModelRecord) -> None:
        while True:
            try:
                async with AsyncExitStack() as installation:
                    await self._install(version, installation)
                    await asyncio.Future()
            except IdunnoError as error:  # the files are safe here all the same
                log.warning("version not installed on a secondary", extra={"model": version.model, "error": str(error)})
            await asyncio.sleep(RETRY_S)

    async def _install(self, version: ModelRecord, installation: AsyncExitStack) -> None:
        assignment, files, hold = assignment_of(version), version.files, installation.enter_async_context
        await self._code.admit(assignment)
        is_first = asyncio.Event()  # never: the holder resolves the packages
        environment, _ = await hold(self._code.environment(assignment, files, is_first))
        await hold(self._code.image(assignment, files))
        await hold(self._code.fetched(assignment, files))
        cached = ModelFiles(self._cache)
        installation.callback(cached.hold([one for one in files if not (environment and is_wheel(one.path))]))
        await cached.prefetch()
