# The lists of wheels to which requirements were resolved.
#
# Rule 1: the first list decides the Python, and the versions. Whoever loses the race to store it
#         goes on with the winner's.
# Rule 2: a worker with another CPU type or C library adds a list of its own, with the same
#         versions.
# Rule 3: the wheels are stored before the list that names them.
from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Collection
from pathlib import Path

import msgspec

from idunno.base.errors import Conflict, NotFound
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.environments.wheel_tags import can_install
from idunno.worker.storage import stored_files
from idunno.worker.storage.installed import Installed, cache_tag, wheel_package
from idunno.worker.storage.stored_files import on_disk


def platform_for(python: str) -> str:
    return f"{cache_tag(python)}-{os.uname().machine}"


class Wheel(msgspec.Struct, frozen=True):
    file: str
    sha256: str
    size: int

    @property
    def pin(self) -> str:
        name, version = self.file.split("-")[:2]
        return f"{name}=={version}"


class WheelList(msgspec.Struct, frozen=True):
    platform: str  # such as "cpython-312-x86_64"
    wheels: list[Wheel]
    why: str = "its stored packages are for it"  # the reason for its Python, which release 0.8.0 does not store

    @property
    def python(self) -> str:
        return f"3.{self.platform.split('-')[1][1:]}"

    @property
    def packages(self) -> list[str]:
        """The names of its wheels once they are extracted."""
        return [wheel_package(wheel.sha256, self.python) for wheel in self.wheels]

    def fits_here(self) -> bool:
        python = self.python
        return self.platform == platform_for(python) and all(can_install(one.file, python) for one in self.wheels)


class Lists(ABC):
    """The lists for one set of requirements, as they were read last. All methods raise IdunnoError.
    `name` identifies them."""

    def __init__(self, name: str, pythons: Collection[str]) -> None:
        self.name, self._pythons = name, pythons
        self._all: list[WheelList] = []

    @property
    def decided(self) -> list[WheelList]:
        """Those for the Python that was chosen. A worker of 0.8.0 adds one for its own."""
        allowed = [one for one in self._all if one.python in self._pythons]
        return [one for one in allowed if one.python == allowed[0].python]

    @property
    def first(self) -> list[WheelList]:
        """The first one for any Python, if there is one."""
        return self._all[:1]

    async def read(self) -> WheelList | None:
        """The one for this worker, if there is any yet."""
        self._all = await self._read()
        return await on_disk(lambda: next(filter(WheelList.fits_here, self.decided), None))

    @abstractmethod
    async def _read(self) -> list[WheelList]: ...

    @abstractmethod
    async def add(self, listed: WheelList) -> bool:
        """False if the lists have changed since they were read."""

    @abstractmethod
    async def put(self, wheel: Wheel, path: str) -> None: ...

    @abstractmethod
    async def get(self, wheel: Wheel, path: str) -> None: ...


class StoredLists(Lists):
    """Those in the file store. Their wheels are in the same folder."""

    def __init__(self, files: FileClient, name: str, pythons: Collection[str]) -> None:
        super().__init__(name, pythons)
        self._files, self._version = files, 0

    async def _read(self) -> list[WheelList]:
        try:
            content, self._version = await stored_files.read(self._files, self.name)
        except NotFound:
            content, self._version = b"[]", 0
        return msgspec.json.decode(content, type=list[WheelList])

    async def add(self, listed: WheelList) -> bool:
        content, version = msgspec.json.encode([*self._all, listed]), self._version
        try:
            await stored_files.write(self._files, self.name, content, if_version=version)
        except Conflict:
            await self._read()
            if version == self._version:
                raise
            return False
        return True

    async def put(self, wheel: Wheel, path: str) -> None:
        await stored_files.put(self._files, path, self._name_of(wheel))

    async def get(self, wheel: Wheel, path: str) -> None:
        await stored_files.get(self._files, self._name_of(wheel), wheel.size, path)

    def _name_of(self, wheel: Wheel) -> str:
        return f"{self.name.rpartition('/')[0]}/wheels/{wheel.sha256}"


class LocalLists(Lists):
    """Those of `idunno try` and `--fetch`, in a file. The wheels are not kept, so a list counts
    while they are installed."""

    def __init__(self, installed: Installed, path: Path, pythons: Collection[str]) -> None:
        super().__init__(str(path), pythons)
        self._installed, self._path = installed, path

    async def _read(self) -> list[WheelList]:
        content = await on_disk(lambda: self._path.read_bytes() if self._path.exists() else b"[]")
        lists = msgspec.json.decode(content, type=list[WheelList])
        return [one for one in lists if await self._installed.has(one.packages)]

    async def add(self, listed: WheelList) -> bool:
        new = self._path.with_suffix(f".{os.getpid()}")
        await on_disk(lambda: new.write_bytes(msgspec.json.encode([*self._all, listed])))
        await on_disk(lambda: new.replace(self._path))
        return True

    async def put(self, wheel: Wheel, path: str) -> None:
        """It is installed from where it is."""

    async def get(self, wheel: Wheel, path: str) -> None:
        raise NotFound(f"{wheel.file} has just been removed from the cache: try again")
