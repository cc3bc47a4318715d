"""The local duplicate of a volume's files, from which a copy is uploaded while the app runs on.

A file is read again if its inode, size or times have changed. Those miss a write that is under way
or within the same tick of the clock, and one through a memory mapping. So recent and mapped files
are also read.
"""

from __future__ import annotations

import errno
import hashlib
import json
import os
import shutil
import time
from collections.abc import Container, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.os_errors import exists
from idunno.formats.volume_copies import FILE, Entry
from idunno.sandbox.volumes import duplicates, packing, trees
from idunno.sandbox.volumes.parts import Content

RECENT_NS: Final = 2 * 10**9
"""Some file systems have times in whole seconds."""
SMALL_BYTES: Final = 16 * 1024**2
"""A mirror up to this size may use the reserve."""
CLONED_BYTES_MIN: Final = 1024**2
"""A reflink waits until the original is on the disk. A smaller file is compared sooner."""
LARGE_BYTES: Final = 64 * 1024**2
"""Comparing such a file makes a pause noticeably longer."""
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


class Mirrored(NamedTuple):
    """What is known of a file in the mirror."""

    stamp: str  # the inode, size and times of the original
    may_differ: bool  # it can change without them

    @property
    def inode(self) -> int:
        return int(self.stamp.partition(" ")[0])


class Mirror:
    """The duplicates, named by the digests of the originals' paths. One that the index does not
    list may hold anything. They do not grow into the disk's last `reserve_bytes`. All methods raise
    OSError, after which the object is of no use."""

    def __init__(self, folder: Path, reserve_bytes: int = 0, walk: trees.Walk = trees.walk) -> None:
        folder.mkdir(exist_ok=True)
        self._folder, self._reserve_bytes, self._walk = folder, reserve_bytes, walk
        self._index = folder / f"index-{_BOOT_ID.read_text().strip()}"  # the files are not synced
        stored = json.loads(self._index.read_text()) if exists(self._index) else {}
        self._known = {path: Mirrored(*one) for path, one in stored.items()}
        self._paths = {one.inode: path for path, one in self._known.items()}
        self._entries: list[Entry] = []
        self._has_cloned = False
        self.stored_bytes = 0  # at the last update

    def update(self, top: Path, root_id: int | None, mapped: Container[int] = (), *, is_paused: bool = False) -> None:
        """`mapped`: the inodes that processes map. If the app `is_paused`, a file that may differ
        is cloned rather than compared, which changes the digest."""
        recent_ns = time.time_ns() - RECENT_NS
        known, self._entries, self.stored_bytes = {}, [], 0
        for entry, found in packing.entries(top, root_id, self._walk):
            status = found.status
            self._entries.append(entry)
            self.stored_bytes += trees.counted_bytes(status)
            if entry.kind != FILE:
                continue
            now = Mirrored(_stamp(status), status.st_ino in mapped or status.st_ctime_ns > recent_ns)
            known[entry.path], before = now, self._known.pop(entry.path, None)
            if before is None:
                self._follow_rename(found)
            if before is None or before.stamp != now.stamp:
                self._duplicate(found, may_clone=True)
            elif before.may_differ or now.may_differ:
                self._duplicate(found, may_clone=is_paused)
        self._known = known

    def settle(self, top: Path, mapped: Container[int] = ()) -> bool:
        """Wait until the last changes of large files are no longer recent. Returns whether one has
        rested meanwhile, as a database does between checkpoints. After another update, that one
        need not be read in the pause."""
        if self._has_cloned or all(entry.size < LARGE_BYTES for entry in self._entries):
            return False
        if not (changes := self._large_changes(top, mapped)):
            return False
        age_ns = max(0, time.time_ns() - max(changed_ns for _, changed_ns in changes))
        time.sleep(max(0, RECENT_NS - age_ns) / 10**9)
        return bool(changes & self._large_changes(top, mapped))

    def has_any(self, inodes: Iterable[int]) -> bool:
        """Whether it has a duplicate of one of these files."""
        return any(self._paths.get(inode) in self._known for inode in inodes)

    def digest(self) -> str:
        """That of the last update. It changes with the files."""
        digest = hashlib.sha256()
        for entry in self._entries:
            written_ns = os.stat(self._duplicate_of(entry.path)).st_mtime_ns if entry.kind == FILE else 0
            digest.update(ascii((*entry, written_ns)).encode())
        return digest.hexdigest()

    def save(self) -> None:
        """Keep the last update for the next process, and remove what it does not need."""
        trees.write_atomically(self._index, json.dumps(self._known))
        for name in set(os.listdir(self._folder)).difference(map(_name, self._known), [self._index.name]):
            (self._folder / name).unlink()

    def content(self) -> Content:
        """That of the last update."""
        for entry in self._entries:
            yield entry, trees.pieces(self._duplicate_of(entry.path), entry.size) if entry.kind == FILE else ()

    def _duplicate_of(self, path: str) -> str:
        return f"{self._folder}/{_name(path)}"

    def _large_changes(self, top: Path, mapped: Container[int]) -> set[tuple[str, int]]:
        """The path and last change of each large file that an update would read for that change."""
        return {
            (entry.path, status.st_ctime_ns)
            for entry, (_, status, _) in packing.entries(top, None, self._walk)
            if entry.size >= LARGE_BYTES
            and status.st_ino not in mapped
            and self._known.get(entry.path) != Mirrored(_stamp(status), may_differ=False)
        }

    def _follow_rename(self, found: trees.Found) -> None:
        """Give a new path the duplicate of its inode, unless this update has used that already."""
        self._drop_index()
        old_path = self._paths.get(found.status.st_ino, "")
        by_inode = f"{self._folder}/{found.status.st_ino}"  # as release 0.6.0 named it
        old = self._duplicate_of(old_path) if self._known.pop(old_path, None) else by_inode
        with suppress(FileNotFoundError):  # the file is new
            os.rename(old, self._duplicate_of(found.path))

    def _duplicate(self, found: trees.Found, *, may_clone: bool) -> None:
        self._drop_index()
        size = found.status.st_size
        self._paths[found.status.st_ino] = found.path
        with (
            trees.closing(trees.open_to_read(found)) as source,
            trees.closing(os.open(self._duplicate_of(found.path), os.O_RDWR | os.O_CREAT, 0o600)) as target,
        ):
            if os.fstat(target).st_size != size:
                os.ftruncate(target, size)
            self._check_room(min(size, found.status.st_blocks * 512) - os.fstat(target).st_blocks * 512)
            is_cloned = may_clone and size >= CLONED_BYTES_MIN and duplicates.clone(source, target)
            self._has_cloned |= is_cloned
            if is_cloned or duplicates.patch(source, target, size):
                os.utime(target, ns=(0, time.time_ns()))  # finer than the file system's clock

    def _check_room(self, more_bytes: int) -> None:
        """A reflink needs it too, as soon as the app overwrites the original."""
        reserve_bytes = self._reserve_bytes if self.stored_bytes > SMALL_BYTES else 0
        if more_bytes > 0 and shutil.disk_usage(self._folder).free - more_bytes < reserve_bytes:
            raise OSError(errno.ENOSPC, "the disk has no room for a duplicate of its files")

    def _drop_index(self) -> None:
        """It would be wrong if this process died during a change."""
        self._index.unlink(missing_ok=True)


def _stamp(status: os.stat_result) -> str:
    return f"{status.st_ino} {status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"


def _name(path: str) -> str:
    return hashlib.sha256(os.fsencode(path)).hexdigest()
