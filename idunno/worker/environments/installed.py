# The packages and environments on this worker's disk.
#
# Rule 1: a wheel is extracted once, into packages/. An environment is a folder of hard links to its
#         packages, so two models with the same PyTorch have it once, on the disk and in memory.
# Rule 2: an environment exists when its .json file does, which is written after all else is synced.
#         What no such file names is removed.
# Rule 3: when the packages take more than their space, the longest unused environments go. One that
#         is held stays.
# Rule 4: an environment that is not held also goes once the file store has dropped one of its
#         wheels, which it does when no version needs them.
from __future__ import annotations

import asyncio
import hashlib
import json
import os
import sys
from collections.abc import AsyncIterator, Sequence, Set
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from idunno.base.descriptors import sync_file_system
from idunno.base.errors import NoRoom
from idunno.sandbox.host import folders
from idunno.sandbox.host.limits import megabytes
from idunno.worker.environments.wheel_lists import Wheel
from idunno.worker.storage.stored_files import on_disk


class Installed:
    """All methods raise DiskFailed."""

    def __init__(self, folder: Path, bytes_max: int) -> None:
        self._packages, self._sets, self._work = folder / "packages", folder / "sets", folder / "work"
        self._bytes_max = bytes_max
        self._held: list[Sequence[Wheel]] = []
        self._temp_in_use: set[str] = set()
        self._lock = asyncio.Lock()

    def package(self, wheel: Wheel) -> Path:
        return self._packages / f"{wheel.sha256}-{sys.implementation.cache_tag}"

    def environment(self, wheels: Sequence[Wheel]) -> Path:
        names = " ".join(sorted(self.package(wheel).name for wheel in wheels))
        return self._sets / hashlib.sha256(names.encode()).hexdigest()[:32]

    @asynccontextmanager
    async def held(self, wheels: Sequence[Wheel]) -> AsyncIterator[None]:
        """Keep the environment and its packages, also while they are being installed."""
        async with self._lock:
            self._held.append(wheels)
        try:
            yield
        finally:
            self._held.remove(wheels)
            with suppress(OSError):  # it was never finished
                os.utime(self.environment(wheels).with_suffix(".json"))

    @asynccontextmanager
    async def temp_folder(self) -> AsyncIterator[Path]:
        """An empty temporary folder on the same disk."""
        folder = self._work / os.urandom(8).hex()
        self._temp_in_use.add(folder.name)
        try:
            await on_disk(lambda: folder.mkdir(parents=True))
            yield folder
        finally:
            await on_disk(lambda: folders.remove(str(folder)))
            self._temp_in_use.remove(folder.name)

    async def has(self, wheels: Sequence[Wheel]) -> bool:
        return await on_disk(self.environment(wheels).with_suffix(".json").exists)

    async def has_package(self, wheel: Wheel) -> bool:
        return await on_disk(self.package(wheel).exists)

    async def add_package(self, wheel: Wheel, unpacked: Path) -> None:
        await on_disk(lambda: self._packages.mkdir(parents=True, exist_ok=True))
        await on_disk(lambda: unpacked.rename(self.package(wheel)))

    async def finish(self, wheels: Sequence[Wheel]) -> None:
        """Link the extracted packages into the environment. Raises ModelFailed without space."""
        environment = self.environment(wheels)
        sizes = await on_disk(lambda: self._link(wheels, environment))
        needed = await self.tidy(sizes)
        if needed > self._bytes_max:
            raise NoRoom(
                f"with this model's, the packages in use on this worker take {megabytes(needed)}, but the limit is "
                f"{megabytes(self._bytes_max)}: raise environments_disk in node.toml, or undeploy a model"
            )
        await on_disk(lambda: _commit(environment, sizes))

    async def tidy(self, new_sizes: dict[str, int] | None = None, *, stored: Set[str] | None = None) -> int:
        """Remove what rules 2 to 4 do not keep, leaving room for the packages in `new_sizes`.
        `stored`: the hashes of the wheels in the store, if known. Returns the bytes that remain."""
        async with self._lock:
            held = list(self._held)
            tidying = asyncio.ensure_future(on_disk(lambda: self._tidy(held, new_sizes or {}, stored)))
            try:
                return await asyncio.shield(tidying)
            finally:
                await asyncio.wait([tidying])  # a thread cannot be cancelled, so the lock waits for it

    def _link(self, wheels: Sequence[Wheel], environment: Path) -> dict[str, int]:
        environment.mkdir(parents=True, exist_ok=True)
        for package in map(self.package, wheels):
            folders.link(str(package), str(environment))
        return {package.name: folders.stored_bytes(str(package)) for package in map(self.package, wheels)}

    def _tidy(self, held: list[Sequence[Wheel]], new_sizes: dict[str, int], stored: Set[str] | None) -> int:
        in_use = {self.environment(wheels).name for wheels in held}
        files = sorted(self._sets.glob("*.json"), key=lambda path: (path.stem in in_use, path.stat().st_mtime_ns))
        kept, sizes = set(in_use), dict(new_sizes)
        for file in reversed(files):
            own = _sizes(file)
            total = {**sizes, **own}
            is_needed = stored is None or all(name.partition("-")[0] in stored for name in own)
            if file.stem in in_use or (is_needed and sum(total.values()) <= self._bytes_max):
                kept.add(file.stem)
                sizes = total
            else:
                file.unlink()
        packages = {*sizes, *(self.package(wheel).name for wheels in held for wheel in wheels)}
        for folder, names in ((self._sets, kept), (self._packages, packages), (self._work, self._temp_in_use)):
            for path in folder.glob("*"):
                if path.stem not in names:
                    folders.remove(str(path))
        return sum(sizes.values())


def _sizes(file: Path) -> dict[str, int]:
    sizes: dict[str, int] = json.loads(file.read_bytes())
    return sizes


def _commit(environment: Path, sizes: dict[str, int]) -> None:
    with open(environment.with_suffix(".new"), "w", encoding="ascii") as file:
        json.dump(sizes, file)
    sync_file_system(str(environment.parent))
    environment.with_suffix(".new").rename(environment.with_suffix(".json"))
