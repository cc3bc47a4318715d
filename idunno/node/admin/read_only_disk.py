# A disk that can only be read. Writes report success, but
# change nothing.
#
# Rule: opening a log or a store repairs what a crash left (a torn tail, a partial file). To inspect
# a stopped node without changing it, open its log or store over this disk. It shows the state that
# the node would start with.
from __future__ import annotations

from collections.abc import Sequence

from idunno.base.disk import Also, Buffer, Disk, Entry, File, Space
from idunno.base.errors import NotFound


class ReadOnlyDisk:
    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    async def open(self, path: str, *, create: bool = False, direct: bool = False) -> File:
        try:
            return ReadOnlyFile(await self._disk.open(path))
        except NotFound:
            if not create:
                raise
            return ReadOnlyFile(None)

    async def read_all(self, path: str, *, bytes_max: int) -> bytes:
        return await self._disk.read_all(path, bytes_max=bytes_max)

    async def replace(self, path: str, data: Buffer, *, mode: int = 0o600) -> None: ...

    async def rename(self, source: str, target: str) -> None: ...

    async def remove(self, path: str) -> None: ...

    async def list(self, path: str) -> list[Entry]:
        return await self._disk.list(path)

    async def make_directory(self, path: str) -> None: ...

    async def sync_directory(self, path: str) -> None: ...

    async def space(self) -> Space:
        return await self._disk.space()

    def local_path(self, path: str) -> str:
        return self._disk.local_path(path)


class ReadOnlyFile:
    """A file that can only be read. `file` is None for one that a real disk would have made now."""

    def __init__(self, file: File | None) -> None:
        self._file = file

    async def read(self, offset: int, length: int, *, also: Also | None = None) -> bytes:
        return await self._file.read(offset, length, also=also) if self._file is not None else b""

    async def read_view(self, offset: int, length: int, *, also: Also | None = None) -> memoryview:
        return memoryview(await self.read(offset, length, also=also))

    def read_now(self, offset: int, length: int) -> bytes | None:
        return None

    async def write(
        self, offset: int, data: Sequence[Buffer], *, sync: bool = False, also: Also | None = None
    ) -> None: ...

    async def sync(self) -> None: ...

    async def allocate(self, length: int) -> None: ...

    async def truncate(self, length: int) -> None: ...

    async def size(self) -> int:
        return await self._file.size() if self._file is not None else 0

    async def close(self) -> None:
        if self._file is not None:
            await self._file.close()
