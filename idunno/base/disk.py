# The disk as all code except the composition root sees it.
#
# Rule 1: paths are relative to the node's data directory, with '/', e.g. "log/0000000001.seg".
# Rule 2: nothing is durable until it is synced. `sync` does that for data, and `sync_directory` for
#         a name (created, renamed, removed).
# Rule 3: every failure of the device or the system is a DiskFailed, and a missing file is a
#         NotFound.
from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Protocol

Buffer = bytes | bytearray | memoryview
Also = Callable[[Sequence[Buffer]], object]
"""Other work that is done with bytes that are being written or read."""


@dataclass(frozen=True, slots=True)
class Entry:
    name: str  # without its directory
    size: int  # bytes
    # The file system's own time: for users and caches, never for decisions between nodes.
    modified_s: float
    is_directory: bool


@dataclass(frozen=True, slots=True)
class Space:
    free_bytes: int
    total_bytes: int

    @property
    def is_cramped(self) -> bool:
        """Whether the rest is only enough for the log, a snapshot, and what comes until a user
        notices: 1 GB, or a fifth of a small disk."""
        return self.free_bytes < min(1_000_000_000, self.total_bytes // 5)


class File(Protocol):
    """An open file. The methods of one file may be awaited only one after another, and the caller
    keeps the order."""

    async def read(self, offset: int, length: int, *, also: Also | None = None) -> bytes:
        """Up to `length` bytes from `offset`. They are fewer only at the end of the file.

        `also` gets them before the caller does, in the thread that read them.
        """
        ...

    async def read_view(self, offset: int, length: int, *, also: Also | None = None) -> memoryview:
        """Like `read`, for large pieces one after another. Their memory is used again when no view
        of it is left."""
        ...

    def read_now(self, offset: int, length: int) -> bytes | None:
        """Exactly these bytes, if the system has them in memory. None: it does not, or cannot tell,
        so `read` them."""
        ...

    async def write(self, offset: int, data: Sequence[Buffer], *, sync: bool = False, also: Also | None = None) -> None:
        """Write the buffers one after another at `offset`. With `sync` they are durable on return
        (fdatasync).

        If there is much to write, the device begins with it at once, which makes a later `sync`
        short. `also` is other work with the bytes, such as hashing them. It runs off the loop,
        before they are written: that takes one hand-over to another thread instead of two. It gets
        all of the bytes, in order, in one part or several.
        """
        ...

    async def sync(self) -> None: ...

    async def allocate(self, length: int) -> None:
        """Reserve space so that the file has at least `length` bytes. New ones are zero. Raises
        DiskFailed if there is no space."""
        ...

    async def truncate(self, length: int) -> None: ...

    async def size(self) -> int: ...

    async def close(self) -> None: ...


class Disk(Protocol):
    async def open(self, path: str, *, create: bool = False, direct: bool = False) -> File:
        """Open for reading and writing. `create` makes the file (not its directory) if it does not
        exist.

        `direct` is for large content that is written and read once, in order. It bypasses the page
        cache where it can: copying through that cache cost a quarter of a put's CPU time.
        """
        ...

    async def read_all(self, path: str, *, bytes_max: int) -> bytes:
        """A whole small file. Raises NotFound, and Corrupt if it is larger than `bytes_max`."""
        ...

    async def replace(self, path: str, data: Buffer, *, mode: int = 0o600) -> None:
        """Make `path` hold `data`, durably and atomically: temporary file, sync, rename, sync of
        the directory."""
        ...

    async def rename(self, source: str, target: str) -> None: ...

    async def remove(self, path: str) -> None:
        """Remove a file. Raises NotFound."""
        ...

    async def list(self, path: str) -> list[Entry]:
        """The entries of the directory, sorted by name; [] if it does not exist."""
        ...

    async def make_directory(self, path: str) -> None:
        """Make the directory and its parents, durably. Does nothing if it exists."""
        ...

    async def sync_directory(self, path: str) -> None: ...

    async def space(self) -> Space: ...

    def local_path(self, path: str) -> str:
        """The absolute path, to be given to another process (a model child). Never use it to get
        round this interface."""
        ...


@asynccontextmanager
async def opened(disk: Disk, path: str, *, create: bool = False) -> AsyncIterator[File]:
    """A file that is closed at the end of the block."""
    file = await disk.open(path, create=create)
    try:
        yield file
    finally:
        await file.close()
