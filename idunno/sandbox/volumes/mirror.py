"""The local duplicate of a volume's files, from which a copy is uploaded while the app runs on.

A file is copied again if its size or times have changed. Those miss a write within the same tick
of the clock, and one through a memory mapping. So recent and mapped files are also compared.
"""

from __future__ import annotations

import errno
import hashlib
import json
import os
import shutil
import time
from collections.abc import Container
from pathlib import Path
from typing import Final, NamedTuple

from idunno.formats.volume_copies import FILE, Entry
from idunno.sandbox.volumes import packing, trees
from idunno.sandbox.volumes.parts import Content

RECENT_NS: Final = 2 * 10**9
"""Some file systems have times in whole seconds."""
SMALL_BYTES: Final = 16 * 1024**2
"""A mirror up to this size may use the reserve."""
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


class Mirrored(NamedTuple):
    """What is known of a file in the mirror."""

    stamp: str  # the size and times of the original
    may_differ: bool  # it can change without them


class Mirror:
    """Its files are named by the inodes of the originals. It leaves `reserve_bytes` of the disk
    free. All methods raise OSError."""

    def __init__(self, folder: Path, reserve_bytes: int = 0) -> None:
        folder.mkdir(exist_ok=True)
        self._folder, self._reserve_bytes = folder, reserve_bytes
        self._index = folder / f"index-{_BOOT_ID.read_text().strip()}"  # the files are not synced
        stored = json.loads(self._index.read_text()) if self._index.exists() else {}
        self._known = {name: Mirrored(*one) for name, one in stored.items()}
        self._entries: list[tuple[Entry, str]] = []
        self.stored_bytes = 0  # at the last update

    def update(self, top: Path, root_id: int | None, mapped: Container[int] = ()) -> str:
        """Returns a digest that changes with the files. `mapped`: the inodes that processes map."""
        recent_ns, digest = time.time_ns() - RECENT_NS, hashlib.sha256()
        known, self._entries, self.stored_bytes = {}, [], 0
        for entry, found in packing.entries(top, root_id):
            status, name = found.status, str(found.status.st_ino)
            self._entries.append((entry, name))
            self.stored_bytes += max(trees.ENTRY_BYTES, status.st_blocks * 512)
            digest.update(ascii(entry).encode())
            if entry.kind == FILE:
                stamp = f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"
                known[name] = Mirrored(stamp, status.st_ino in mapped or status.st_ctime_ns > recent_ns)
                if not self._is_current(found, name, known[name]):
                    self._copy(found, name)
                digest.update(b"%d" % os.stat(f"{self._folder}/{name}").st_mtime_ns)
        self._known = known
        return digest.hexdigest()

    def save(self) -> None:
        """Keep the last update for the next process, and remove what it does not need."""
        trees.write_atomically(self._index, json.dumps(self._known))
        for name in os.listdir(self._folder):
            if name not in self._known and name != self._index.name:
                (self._folder / name).unlink()

    def content(self) -> Content:
        """That of the last update."""
        for entry, name in self._entries:
            yield entry, trees.pieces(self._folder / name, entry.size) if entry.kind == FILE else ()

    def _is_current(self, found: trees.Found, name: str, now: Mirrored) -> bool:
        before = self._known.get(name)
        if before is None or before.stamp != now.stamp:
            return False
        if not (before.may_differ or now.may_differ):
            return True
        with trees.closing(os.open(self._folder / name, os.O_RDONLY)) as file:
            return all(os.pread(file, len(data), offset) == data for offset, data in trees.pieces_of(found))

    def _copy(self, found: trees.Found, name: str) -> None:
        self._index.unlink(missing_ok=True)  # it would be wrong if this process died now
        reserve_bytes = self._reserve_bytes if self.stored_bytes > SMALL_BYTES else 0
        with trees.closing(os.open(self._folder / name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)) as file:
            if shutil.disk_usage(self._folder).free - found.status.st_blocks * 512 < reserve_bytes:
                raise OSError(errno.ENOSPC, "the disk has no room for a duplicate of its files")
            trees.copy_content(found, file)
            os.utime(file, ns=(0, time.time_ns()))  # finer than the file system's clock
