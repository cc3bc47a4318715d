"""Installs a project's packages without a node, into the cache of `idunno try`."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from idunno.models import requirements
from idunno.models.requirements.stored import StoredRequirements
from idunno.sandbox.host import folders
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.sdfs.core.environment_names import is_wheel
from idunno.worker.environments.environments import (
    FOLDER,
    RESOLVING,
    Progress,
    extract_wheel,
    unpack_server,
)
from idunno.worker.environments.installed import Installed
from idunno.worker.environments.preferences import Wanted
from idunno.worker.environments.resolver import BROUGHT, Resolver
from idunno.worker.environments.wheel_lists import Wheel

CACHE_BYTES_MAX: Final = 20 * 10**9
"""As a node's default."""


class Packages:
    """Those of one project. `files`: the path of each of its files."""

    def __init__(self, sandboxes: Sandboxes, files: Mapping[str, str], progress: Progress) -> None:
        self._sandboxes, self._progress = sandboxes, progress
        self._installed = Installed(Path(sandboxes.directory, FOLDER), CACHE_BYTES_MAX)
        self._listed = Path(files.get(requirements.NAME, os.devnull)).read_bytes()
        self._brought = {os.path.basename(name): path for name, path in sorted(files.items()) if is_wheel(name)}
        self._list = Path(sandboxes.directory, f"{self._digest()}.json")

    async def environment(self) -> str:
        """Their folder; "": it has idunno's own. Raises IdunnoError, OSError."""
        wanted = Wanted.of(StoredRequirements(self._listed))
        if not wanted.lines:
            return ""
        await self._installed.tidy()
        wheels = self._resolved_before()
        if wheels is None or not await self._installed.has(wheels):
            async with self._installed.temp_folder() as folder:
                wheels = await self._resolve(wanted, folder)
                await self._install(wheels, folder)
            self._remember(wheels)
        return str(self._installed.environment(wheels))

    def _digest(self) -> str:
        digest = hashlib.sha256(self._listed)
        for path in self._brought.values():
            with open(path, "rb") as file:
                digest.update(hashlib.file_digest(file, "sha256").digest())
        return digest.hexdigest()

    def _resolved_before(self) -> list[Wheel] | None:
        return msgspec.json.decode(self._list.read_bytes(), type=list[Wheel]) if self._list.exists() else None

    def _remember(self, wheels: list[Wheel]) -> None:
        new = self._list.with_suffix(".new")
        new.write_bytes(msgspec.json.encode(wheels))
        new.replace(self._list)

    async def _resolve(self, wanted: Wanted, folder: Path) -> list[Wheel]:
        self._progress.begin(RESOLVING)
        for name, path in self._brought.items():
            folders.link(path, str(folder / BROUGHT / name))
        resolver = Resolver(self._sandboxes, self._sandboxes.limits, os.environ)
        return await resolver.resolve(wanted, [], folder, self._progress.lines)

    async def _install(self, wheels: list[Wheel], folder: Path) -> None:
        async with self._installed.held(wheels), unpack_server() as forks:
            for wheel in self._progress.each_wheel("installing", wheels):
                if not await self._installed.has_package(wheel):
                    await extract_wheel(self._sandboxes, forks, self._installed, wheel, folder / wheel.sha256)
            await self._installed.finish(wheels)
