# The lists of wheels to which requirements were resolved, in the file store.
#
# Rule 1: the first worker that stores a list decides for all that can install its wheels. Whoever
#         loses that race goes on with the winner's.
# Rule 2: a worker with another Python or CPU type adds a list of its own, with the same versions.
# Rule 3: the wheels are stored before the list that names them.
from __future__ import annotations

import functools
import os
import sys
from typing import Final

import msgspec

from idunno.base.errors import Conflict, NotFound
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.environment_names import WHEEL_LISTS
from idunno.worker.storage import stored_files
from idunno.worker.storage.stored_files import on_disk

PLATFORM: Final = f"{sys.implementation.cache_tag}-{os.uname().machine}"


class Wheel(msgspec.Struct, frozen=True):
    file: str
    sha256: str
    size: int

    @property
    def pin(self) -> str:
        name, version = self.file.split("-")[:2]
        return f"{name}=={version}"


class WheelList(msgspec.Struct, frozen=True):
    platform: str
    wheels: list[Wheel]


class StoredLists:
    """The lists of one environment, as they were read last. All methods raise IdunnoError."""

    def __init__(self, files: FileClient, folder: str) -> None:
        self._files, self._folder = files, folder
        self.name = folder + WHEEL_LISTS
        self.lists: list[WheelList] = []
        self._version = 0

    async def read(self) -> list[Wheel] | None:
        """The wheels for this worker, if there are any yet."""
        try:
            content, self._version = await stored_files.read(self._files, self.name)
            self.lists = msgspec.json.decode(content, type=list[WheelList])
        except NotFound:
            self.lists, self._version = [], 0
        return await on_disk(lambda: next((one.wheels for one in self.lists if _fits(one)), None))

    async def add(self, wheels: list[Wheel]) -> list[Wheel]:
        """Store the list, unless another worker was faster. Returns the one that counts."""
        while True:
            content = msgspec.json.encode([*self.lists, WheelList(PLATFORM, wheels)])
            try:
                await stored_files.write(self._files, self.name, content, if_version=self._version)
            except Conflict:
                version, found = self._version, await self.read()
                if found is not None:
                    return found
                if version == self._version:
                    raise
            else:
                return wheels

    async def put(self, wheel: Wheel, path: str) -> None:
        await stored_files.put(self._files, path, self._name_of(wheel))

    async def get(self, wheel: Wheel, path: str) -> None:
        await stored_files.get(self._files, self._name_of(wheel), wheel.size, path)

    def _name_of(self, wheel: Wheel) -> str:
        return f"{self._folder}wheels/{wheel.sha256}"


def _fits(one: WheelList) -> bool:
    return one.platform == PLATFORM and all(map(can_install, one.wheels))


def can_install(wheel: Wheel) -> bool:
    """A wheel may need a newer C library than this machine has."""
    from packaging.utils import parse_wheel_filename

    return not _tags().isdisjoint(parse_wheel_filename(wheel.file)[3])


@functools.cache
def _tags() -> frozenset[object]:
    from packaging.tags import sys_tags

    return frozenset(sys_tags())
