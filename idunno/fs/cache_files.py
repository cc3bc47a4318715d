# Keeps half-written files of fsspec's caches out of the cluster.
#
# The caches (`simplecache::`, `filecache::`) write a local temporary file, and put it when it is
# closed. They put whatever is there over the good file, even the half that a failed program has
# written or that the disk had room for. They pass on neither that it is incomplete nor its mode, so
# the code here finds that out from the call stack.
from __future__ import annotations

import errno
import inspect
import os
import sys
from collections.abc import Callable
from typing import Any, Final

from idunno.fs.exception_in_with import left_by, warn_user, why_lost

ROOM_BYTES: Final = 1024 * 1024
"""A disk with less free space is full: file systems keep a little back that nobody can use."""


def put_for_cache(local: str, path: str, put: Callable[[bool], None]) -> bool:
    """If a cache is putting its file `local` as `path`, store it if it is whole, and return True.

    `put` takes whether the file must be new. A file that is not stored is removed, because the
    cache would give it to its next reader.
    """
    # While this module is not loaded, there are no such files.
    caches: Any = sys.modules.get("fsspec.implementations.cached")
    frame = inspect.currentframe() if caches is not None else None
    while frame is not None:
        if frame.f_code is caches.LocalTempFile.commit.__code__:
            _commit(frame.f_locals["self"], path, put)
            return True
        if frame.f_code is caches.WholeFileCacheFileSystem.commit_many.__code__:
            # `open_files` puts its files before it has flushed them, and again as it closes each.
            return any(file.fn == local and file.autocommit for file in frame.f_locals["open_files"])
        if frame.f_code is caches.WriteCachedTransaction.complete.__code__:
            files = [file for file in frame.f_locals["self"].files if file.fn == local]
            if not all(file.closed for file in files):
                raise ValueError(f"{path}: still open at the end of its transaction, so it was not stored")
            put(any("x" in file.mode for file in files))
            return True
        frame = frame.f_back
    return False


def _commit(temporary: Any, path: str, put: Callable[[bool], None]) -> None:
    """Raises OSError when the cache's disk is full, because the end of the file may be missing.

    No exception shows that: a Python text file that could not write its end is closed a second time
    when it is dropped, and the second time succeeds.
    """
    if (failure := left_by()) is not None:
        temporary.discard()
        warn_user(f"{path}: {why_lost(failure)}")
        return
    if _is_full(temporary.fn):
        temporary.discard()
        raise OSError(
            errno.ENOSPC, "not stored: the disk of fsspec's cache is full, so the end of the file may be missing", path
        )
    try:
        put("x" in temporary.mode)
    except BaseException:
        temporary.discard()
        raise


def _is_full(path: str) -> bool:
    disk = os.statvfs(path)
    free = disk.f_bfree if os.geteuid() == 0 else disk.f_bavail
    return disk.f_blocks > 0 and free * disk.f_frsize < ROOM_BYTES
