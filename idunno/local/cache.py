"""The files of deployed versions, so that a machine fetches each once.

Nothing is loaded from here. An entry is copied, and the copied bytes are hashed, so one that is
half written or has been changed is just fetched again.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

import msgspec

from idunno.base.descriptors import try_lock
from idunno.base.errors import Conflict
from idunno.client.connection.base import TRANSFER_S
from idunno.client.engines.trust import PinnedFile
from idunno.local.folders import locked, opened, root
from idunno.sdfs.core.block_id import block_id

BYTES_MAX: Final = 4 * 1024**3
ENTRIES_MAX: Final = 4_096
"""Four models with as many files as one may have."""
PREFIX: Final = "file-"

type Fetch = Callable[[PinnedFile, IO[bytes]], None]


def copy(file: PinnedFile, target: Path, fetch: Fetch) -> None:
    """Raises Conflict if the cluster has other bytes, OSError, and what `fetch` raises."""
    path = root() / f"{PREFIX}{block_id(msgspec.msgpack.encode(file.blocks))}"
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    with open(descriptor, "r+b") as entry, locked(descriptor, TRANSFER_S, f"fetch {file.path}"):
        if not _copy_checked(entry, file, target):
            entry.seek(0)
            entry.truncate()
            fetch(file, entry)
            if not _copy_checked(entry, file, target):
                raise Conflict(f"{file.name} is no longer the file that this predictor was made for: make a new one")
        os.utime(descriptor)


def _copy_checked(entry: IO[bytes], file: PinnedFile, target: Path) -> bool:
    entry.seek(0)
    with target.open("wb") as copied:
        for block, size in file.blocks:
            if block_id(content := entry.read(size)) != block:
                return False
            copied.write(content)
    return True


def trim() -> None:
    """Remove the least recently used entries above the limits, unless they are being fetched."""
    entries = []
    for path in root().glob(f"{PREFIX}*"):
        with suppress(FileNotFoundError):  # another process trims too
            status = path.stat()
            entries.append((status.st_mtime_ns, status.st_size, path))
    total = 0
    for count, (_, size, path) in enumerate(sorted(entries, reverse=True), 1):
        total += size
        if count > 1 and (total > BYTES_MAX or count > ENTRIES_MAX):  # other executors want the newest, however large
            with suppress(FileNotFoundError), opened(path) as descriptor:
                if try_lock(descriptor):
                    path.unlink()
