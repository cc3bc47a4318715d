# Gets a worker the interpreters of its models.
#
# Rule 1: a downloaded interpreter is one of the worker's packages, and shares their space.
# Rule 2: a failed download counts for a while, so that a hundred models do not each wait for it.
from __future__ import annotations

import asyncio
import logging
import os
import shlex
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.models.known.pythons import SUPPORTED, latest_release
from idunno.sandbox.host.environment import OWN_INTERPRETER, Interpreter
from idunno.worker.hosting.model_code import LacksPython
from idunno.worker.pythons import uv_commands
from idunno.worker.storage.installed import Installed, interpreter_package
from idunno.worker.storage.stored_files import on_disk

log = logging.getLogger("idunno.worker")

FAILURE_KEPT_S: Final = 30.0


class Interpreters:
    """`variables`: those of the node, with its settings for uv."""

    def __init__(self, installed: Installed, variables: Mapping[str, str]) -> None:
        self._installed, self._variables = installed, variables
        self._known = {OWN_INTERPRETER.version: OWN_INTERPRETER}
        self._failures: dict[str, tuple[float, str]] = {}
        self._locks = defaultdict[str, asyncio.Lock](asyncio.Lock)

    async def release(self, version: str) -> str:
        """The release that this worker has, or one after all that it could download."""
        async with self._locks[version]:
            found = await self._present(version)
        return latest_release(version) if found is None else found.release

    @asynccontextmanager
    async def held(self, version: str, begin: Callable[[str], None]) -> AsyncIterator[Interpreter]:
        """`begin` is told of a download. Raises LacksPython, NoRoom, DiskFailed."""
        async with self._installed.held([interpreter_package(version)]):
            async with self._locks[version]:
                interpreter = await self._present(version) or await self._download(version, begin)
            yield interpreter

    async def _present(self, version: str) -> Interpreter | None:
        assert version in SUPPORTED or version == OWN_INTERPRETER.version
        known = self._known.get(version)
        if known is not None and (known == OWN_INTERPRETER or await on_disk(lambda: os.path.exists(known.executable))):
            return known
        try:
            if await self._installed.has([interpreter_package(version)]):
                self._known[version] = await self._downloaded(version)
            else:
                self._known[version] = await uv_commands.find(version, self._variables)
        except ModelFailed as error:
            log.info("no interpreter is installed", extra={"python": version, "error": str(error)})
            return None
        return self._known[version]

    async def _download(self, version: str, begin: Callable[[str], None]) -> Interpreter:
        now_s, package = asyncio.get_running_loop().time, interpreter_package(version)
        until_s, why = self._failures.get(version, (0.0, ""))
        if now_s() < until_s:
            raise _lacking(version, why)
        begin(f"downloading Python {version}")
        try:
            if not await self._installed.has_package(package):
                async with self._installed.temp_folder() as folder:
                    unpacked = await uv_commands.download(version, folder, self._variables)
                    await self._installed.add_package(package, unpacked)
            interpreter = await self._downloaded(version)
        except ModelFailed as error:
            self._failures[version] = now_s() + FAILURE_KEPT_S, str(error)
            raise _lacking(version, str(error)) from error
        await self._installed.keep([package])
        self._known[version] = interpreter
        return interpreter

    async def _downloaded(self, version: str) -> Interpreter:
        program = self._installed.package(interpreter_package(version)) / "bin" / f"python{version}"
        return await uv_commands.described(str(program), self._variables)


def _lacking(version: str, why: str) -> LacksPython:
    command = shlex.join([uv_commands.uv_program(), "python", "install", version])
    return LacksPython(
        f"it needs Python {version}, which this machine lacks: run `{command}` there, as the node's user. "
        f"The download has failed ({why})"
    )
