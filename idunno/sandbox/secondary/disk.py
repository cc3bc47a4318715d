"""What a receiver needs of its disk beside the files: room, writeback, a trash, and a spool.

Slow work has its own threads, since the holder gives up on a secondary that stalls.
"""

from __future__ import annotations

import ctypes
import errno
import itertools
import os
import stat
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from idunno.sandbox.volumes.layout import DISK_RESERVE, TRASH
from idunno.sandbox.volumes.trees import closing

CHECK_BYTES: Final = 8 * 1024**2
"""The free space is measured for this much at a time."""
WRITEBACK_BYTES: Final = 64 * 1024**2
"""A sync begins after this much, so that the one before a promotion has little to do."""
FOLDER_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_LENGTH: Final = struct.Struct("<I")


class Disk:
    """That of a secondary's folder. All methods raise OSError, also for a failure of a thread."""

    def __init__(self, folder: str | os.PathLike[str], reserve_bytes: int = DISK_RESERVE) -> None:
        self.folder, self._reserve_bytes = os.open(folder, FOLDER_FLAGS), reserve_bytes
        os.mkdir(TRASH, 0o700, dir_fd=self.folder)
        self._trash, self._trash_names = os.open(TRASH, FOLDER_FLAGS, dir_fd=self.folder), itertools.count()
        self._room_bytes = self._unsynced_bytes = 0
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._removal, self._writeback = _Chore(self._empty_trash), _Chore(self._sync)

    def claim(self, count: int) -> None:
        """Call it before adding at most this many bytes."""
        self._room_bytes -= count
        if self._room_bytes >= 0:
            return
        self._removal.check()
        self._writeback.check()
        status = os.fstatvfs(self.folder)
        if status.f_bavail * status.f_frsize - count - CHECK_BYTES < self._reserve_bytes:
            raise OSError(errno.ENOSPC, "the disk is nearly full")
        self._room_bytes = CHECK_BYTES
        self._unsynced_bytes += count + CHECK_BYTES
        if self._unsynced_bytes > WRITEBACK_BYTES:
            self._unsynced_bytes = 0
            self._writeback.request()

    def discard(self, folder: int, name: bytes) -> None:
        """Remove a file or tree of any size at once."""
        self._move_to_trash(folder, name)
        self._removal.request()

    def finish(self) -> None:
        """Make everything durable. What is still in the trash is left to the node."""
        self._removal.end()
        self._writeback.end()
        if not os.listdir(self._trash):
            os.rmdir(TRASH, dir_fd=self.folder)
        self._sync()

    def close(self) -> None:
        self._removal.join()
        self._writeback.join()
        os.close(self._trash)
        os.close(self.folder)

    def _sync(self) -> None:
        if self._libc.syncfs(self.folder):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    def _move_to_trash(self, folder: int, name: bytes | str) -> None:
        os.rename(name, str(next(self._trash_names)), src_dir_fd=folder, dst_dir_fd=self._trash)

    def _empty_trash(self) -> None:
        """Subfolders move up into the trash, so depth takes neither memory nor descriptors."""
        while not self._removal.is_ended and (names := _some_names(self._trash)):
            for name in names:
                if not _unlink(self._trash, name):
                    self._remove_folder(name)

    def _remove_folder(self, name: str) -> None:
        with closing(os.open(name, FOLDER_FLAGS, dir_fd=self._trash)) as folder:
            while not self._removal.is_ended:
                if not (entries := _some_names(folder)):
                    os.rmdir(name, dir_fd=self._trash)
                    return
                for entry in entries:
                    if not _unlink(folder, entry):
                        self._move_to_trash(folder, entry)


def _some_names(folder: int) -> list[str]:
    with os.scandir(folder) as entries:
        return [entry.name for entry in itertools.islice(entries, 1_000)]


def _unlink(folder: int, name: str) -> bool:
    """A folder stays, and gets the permissions that its removal needs."""
    try:
        os.unlink(name, dir_fd=folder)
    except IsADirectoryError:
        os.chmod(name, stat.S_IRWXU, dir_fd=folder)
        return False
    return True


class _Chore:
    """Runs in its own thread, at least once after each request."""

    def __init__(self, work: Callable[[], None]) -> None:
        self.is_ended = False
        self._work, self._is_due = work, threading.Event()
        self._error: OSError | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def request(self) -> None:
        self._is_due.set()

    def check(self) -> None:
        if self._error is not None:
            raise self._error

    def join(self) -> None:
        self.is_ended = True
        self._is_due.set()
        self._thread.join()

    def end(self) -> None:
        self.join()
        self.check()

    def _run(self) -> None:
        try:
            while not self.is_ended:
                self._is_due.wait()
                self._is_due.clear()
                if not self.is_ended:
                    self._work()
        except OSError as error:
            self._error = error


class Spool:
    """The batches of a transaction that has not ended."""

    _NAME: Final = b"spool"

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        descriptor = os.open(self._NAME, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=disk.folder)
        self._file = os.fdopen(descriptor, "r+b")

    def add(self, batch: memoryview) -> None:
        self._disk.claim(len(batch))
        self._file.write(_LENGTH.pack(len(batch)))
        self._file.write(batch)

    def batches(self) -> Iterator[memoryview]:
        self._file.seek(0)
        while length := self._file.read(_LENGTH.size):
            yield memoryview(self._file.read(*_LENGTH.unpack(length)))

    def discard(self) -> None:
        with suppress(OSError):  # what it could not write is not needed
            self._file.close()
        self._disk.discard(self._disk.folder, self._NAME)
