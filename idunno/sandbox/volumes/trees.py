"""Reads a folder in which an app may leave anything, also while it runs. No link is followed."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

from idunno.formats.volume_copies import ENTRY_BYTES, PIECE_BYTES_MAX

DEPTH_MAX: Final = 200
PATH_BYTES_MAX: Final = 3_000
"""A copy must fit below another folder, and Linux allows 4,096."""


class Found(NamedTuple):
    """An entry of a walk. Its descriptor is valid until the next entry."""

    path: str  # "": the top folder
    status: os.stat_result
    descriptor: int  # with O_PATH, which opens no pipe or device

    @property
    def handle(self) -> str:
        """A path to this very file or folder, whatever has its name by now."""
        return f"/proc/self/fd/{self.descriptor}"


Walk: TypeAlias = Callable[[Path], Iterator[Found]]


def walk(top: str | Path) -> Iterator[Found]:
    """The folder and all below it, by name, and each folder before its entries. Raises OSError."""
    with closing(os.open(top, os.O_PATH | os.O_NOFOLLOW)) as descriptor:
        yield from _walk(Found("", os.fstat(descriptor), descriptor))


def check_depth(path: str) -> None:
    if path.count("/") > DEPTH_MAX or len(os.fsencode(path)) > PATH_BYTES_MAX:
        raise OSError(errno.ENAMETOOLONG, "its folders are nested too deeply")


def _walk(found: Found) -> Iterator[Found]:
    check_depth(found.path)
    yield found
    if not stat.S_ISDIR(found.status.st_mode):
        return
    allow(found, os.R_OK | os.X_OK)
    prefix = os.path.join(found.path, "")
    for name in sorted(os.listdir(found.handle)):
        try:
            descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=found.descriptor)
        except FileNotFoundError:  # the app has just removed it
            continue
        try:  # `closing` costs as much as the system calls, and the app may be paused
            yield from _walk(Found(prefix + name, os.fstat(descriptor), descriptor))
        finally:
            os.close(descriptor)


class ByteCount:
    """Holes do not count, and the content of hard links counts once."""

    def __init__(self) -> None:
        self.total, self._linked = 0, set[int]()

    def add(self, status: os.stat_result) -> None:
        self.total += ENTRY_BYTES if status.st_ino in self._linked else counted_bytes(status)
        if status.st_nlink > 1:
            self._linked.add(status.st_ino)


def stored_bytes(top: str | Path) -> int:
    count = ByteCount()
    for found in walk(top):
        count.add(found.status)
    return count.total


def counted_bytes(status: os.stat_result) -> int:
    """What a file counts for. After the mirror's reflink, XFS sets aside up to its size again
    for later writes, which is not the app's doing."""
    allocated, size = status.st_blocks * 512, status.st_size + -status.st_size % ENTRY_BYTES
    return max(ENTRY_BYTES, min(allocated, size), allocated - size)


def open_to_read(found: Found) -> int:
    allow(found, os.R_OK)
    return os.open(found.handle, os.O_RDONLY)


def pieces_of(found: Found, piece_bytes: int = PIECE_BYTES_MAX) -> Iterator[tuple[int, bytes]]:
    allow(found, os.R_OK)
    return pieces(found.handle, found.status.st_size, piece_bytes)


def pieces(path: str | Path, size: int, piece_bytes: int = PIECE_BYTES_MAX) -> Iterator[tuple[int, bytes]]:
    """The data in a regular file's first `size` bytes, by offset, without its holes."""
    with closing(os.open(path, os.O_RDONLY)) as file:
        end = 0
        while end < size and (extent := next_extent(file, end)):
            start, end = extent[0], min(extent[1], size)
            for offset in range(start, end, piece_bytes):
                if data := os.pread(file, min(piece_bytes, end - offset), offset):
                    yield offset, data


def copy_content(found: Found, target: int) -> None:
    """Into an empty file."""
    with open(target, "wb", closefd=False) as file:
        for offset, data in pieces_of(found):
            file.seek(offset)
            file.write(data)
        file.truncate(found.status.st_size)


def sync_tree(top: Path) -> None:
    for found in walk(top):
        if stat.S_ISREG(found.status.st_mode) or stat.S_ISDIR(found.status.st_mode):
            sync(found.handle)


def sync(path: str | Path) -> None:
    with closing(os.open(path, os.O_RDONLY)) as descriptor:
        os.fsync(descriptor)


def is_name(name: object) -> bool:
    """Whether a path that an app could have written stays below its folder."""
    return isinstance(name, str) and "\0" not in name and {"", ".", ".."}.isdisjoint(name.split("/"))


def read_record(path: Path, bytes_max: int) -> bytes:
    """Nothing if it is missing, too large, or no regular file."""
    with suppress(FileNotFoundError), closing(os.open(path, os.O_PATH | os.O_NOFOLLOW)) as descriptor:
        found = Found("", os.fstat(descriptor), descriptor)
        if stat.S_ISREG(found.status.st_mode) and found.status.st_size <= bytes_max:
            with open(open_to_read(found), "rb") as file:
                return file.read(found.status.st_size)
    return b""


def write_atomically(path: Path, text: str) -> None:
    new = path.with_name(f"{path.name}.new")
    with suppress(FileNotFoundError):
        new.unlink()
    with new.open("x", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    new.replace(path)
    sync(path.parent)


@contextmanager
def closing(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def next_extent(file: int, offset: int) -> tuple[int, int] | None:
    """The start and end of the first run of data from this offset on."""
    try:
        start = os.lseek(file, offset, os.SEEK_DATA)
        return start, os.lseek(file, start, os.SEEK_HOLE)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return None


def allow(found: Found, access: int) -> None:
    """A sandboxed app can create what its own user, which is the node's, may not read."""
    of_owner, mode = access << 6, stat.S_IMODE(found.status.st_mode)
    if mode & of_owner != of_owner and not os.access(found.handle, access):
        os.chmod(found.handle, mode | of_owner)
