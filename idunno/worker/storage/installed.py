# The packages and environments on this worker's disk.
#
# Rule 1: a wheel is extracted once, into packages/. An environment is a folder of hard links to its
#         packages, so two models with the same PyTorch have it once, on the disk and in memory.
# Rule 2: an environment exists when its .json file does, which is written after all else is synced.
#         What no such file names is removed.
# Rule 3: when the packages take more than their space, the longest unused environments go. One that
#         is held stays.
# Rule 4: an environment that is not held also goes once the file store has dropped one of its
#         wheels, which it does when no version needs them. An interpreter is not in that store.
# Rule 5: bytecode/ has idunno's own code, compiled for other Pythons. Only that of this
#         installation is kept, so that upgrades do not add up.
from __future__ import annotations

import asyncio
import hashlib
import json
import os
from collections.abc import AsyncIterator, Sequence, Set
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from idunno.base.descriptors import sync_file_system
from idunno.base.errors import NoRoom
from idunno.sandbox.host import folders
from idunno.sandbox.host.limits import megabytes
from idunno.worker.storage.stored_files import on_disk

INTERPRETER: Final = "python"


def cache_tag(python: str) -> str:
    return f"cpython-{python.replace('.', '')}"


def wheel_package(sha256: str, python: str) -> str:
    """The name of an extracted wheel, which has bytecode."""
    return f"{sha256}-{cache_tag(python)}"


def interpreter_package(python: str) -> str:
    return f"{INTERPRETER}-{cache_tag(python)}"


class Installed:
    """An environment is given by the names of its packages. All methods raise DiskFailed."""

    def __init__(self, folder: Path, bytes_max: int) -> None:
        self._packages, self._sets, self._work = folder / "packages", folder / "sets", folder / "work"
        installation = hashlib.sha256(os.fsencode(__file__)).hexdigest()[:16]
        self.bytecode = folder / "bytecode" / installation
        self._bytes_max = bytes_max
        self._held: list[Sequence[str]] = []
        self._temp_in_use: set[str] = set()
        self._lock = asyncio.Lock()

    def package(self, name: str) -> Path:
        return self._packages / name

    def environment(self, packages: Sequence[str]) -> Path:
        names = " ".join(sorted(packages))
        return self._sets / hashlib.sha256(names.encode()).hexdigest()[:32]

    @asynccontextmanager
    async def held(self, packages: Sequence[str]) -> AsyncIterator[None]:
        """Keep the environment and its packages, also while they are being installed."""
        async with self._lock:
            self._held.append(packages)
        try:
            yield
        finally:
            self._held.remove(packages)
            with suppress(OSError):  # it was never finished
                os.utime(self.environment(packages).with_suffix(".json"))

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

    async def has(self, packages: Sequence[str]) -> bool:
        return await on_disk(self.environment(packages).with_suffix(".json").exists)

    async def has_package(self, name: str) -> bool:
        return await on_disk(self.package(name).exists)

    async def add_package(self, name: str, unpacked: Path) -> None:
        await on_disk(lambda: self._packages.mkdir(parents=True, exist_ok=True))
        await on_disk(lambda: unpacked.rename(self.package(name)))

    async def finish(self, packages: Sequence[str]) -> None:
        """Link the extracted packages into the environment. Raises NoRoom."""
        await on_disk(lambda: self._link(packages))
        await self.keep(packages)

    async def keep(self, packages: Sequence[str]) -> None:
        """Count the packages, and record that they are complete. Raises NoRoom."""
        sizes = await on_disk(lambda: {name: folders.stored_bytes(str(self.package(name))) for name in packages})
        needed = await self.tidy(sizes)
        if needed > self._bytes_max:
            raise NoRoom(
                f"with this model's, the packages in use on this worker take {megabytes(needed)}, but the limit is "
                f"{megabytes(self._bytes_max)}: raise environments_disk in node.toml, or undeploy a model"
            )
        await on_disk(lambda: _commit(self.environment(packages), sizes))

    async def tidy(self, new_sizes: dict[str, int] | None = None, *, stored: Set[str] | None = None) -> int:
        """Remove what rules 2 to 5 do not keep, leaving room for the packages in `new_sizes`.
        `stored`: the hashes of the wheels in the store, if known. Returns the bytes that remain."""
        async with self._lock:
            held = list(self._held)
            tidying = asyncio.ensure_future(on_disk(lambda: self._tidy(held, new_sizes or {}, stored)))
            try:
                return await asyncio.shield(tidying)
            finally:
                await asyncio.wait([tidying])  # a thread cannot be cancelled, so the lock waits for it

    def _link(self, packages: Sequence[str]) -> None:
        environment = self.environment(packages)
        environment.mkdir(parents=True, exist_ok=True)
        for package in map(self.package, packages):
            folders.link(str(package), str(environment))

    def _tidy(self, held: list[Sequence[str]], new_sizes: dict[str, int], stored: Set[str] | None) -> int:
        in_use = {self.environment(packages).name for packages in held}
        files = sorted(self._sets.glob("*.json"), key=lambda path: (path.stem in in_use, path.stat().st_mtime_ns))
        kept, sizes = set(in_use), dict(new_sizes)
        for file in reversed(files):
            own = _sizes(file)
            total = {**sizes, **own}
            origins = {name.partition("-")[0] for name in own} - {INTERPRETER}
            is_needed = stored is None or origins <= stored
            if file.stem in in_use or (is_needed and sum(total.values()) <= self._bytes_max):
                kept.add(file.stem)
                sizes = total
            else:
                file.unlink()
        needed = {*sizes, *(name for packages in held for name in packages)}
        for folder, names in (
            (self._sets, kept),
            (self._packages, needed),
            (self._work, self._temp_in_use),
            (self.bytecode.parent, {self.bytecode.name}),
        ):
            for path in folder.glob("*"):
                if path.stem not in names:
                    folders.remove(str(path))
        return sum(sizes.values())


def _sizes(file: Path) -> dict[str, int]:
    sizes: dict[str, int] = json.loads(file.read_bytes())
    return sizes


def _commit(environment: Path, sizes: dict[str, int]) -> None:
    environment.parent.mkdir(exist_ok=True)
    with open(environment.with_suffix(".new"), "w", encoding="ascii") as file:
        json.dump(sizes, file)
    sync_file_system(str(environment.parent))
    environment.with_suffix(".new").rename(environment.with_suffix(".json"))
