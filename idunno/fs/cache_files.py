# Keeps half-written files of fsspec's caches out of the cluster.
#
# The caches (`simplecache::`, `filecache::`) write a local temporary file, and put it when it is
# closed. They put whatever is there over the good file, even the half that a failed program has
# written or that the disk had room for. They do not signal that it is incomplete, so the code here
# finds that out from the call stack.
from __future__ import annotations

import errno
import os
import sys
import warnings
from typing import Any, Final

from idunno.fs.exception_in_with import left_by, why_lost

ROOM_BYTES: Final = 1024 * 1024
"""A disk with less free space is full: file systems keep a little back that nobody can use."""


def discard_half(path: str) -> bool:
    """Whether a cache is about to put a temporary file as `path` that an exception left unfinished.

    Such a file is removed. Raises OSError when the disk of the cache is full, because the end of
    the file may be missing then. No exception shows that: a Python text file that could not write
    its end is closed a second time when it is dropped, and the second time succeeds.
    """
    # While this module is not loaded, there are no such files.
    caches: Any = sys.modules.get("fsspec.implementations.cached")
    frame = sys._getframe(1) if caches is not None else None
    while frame is not None and frame.f_code is not caches.LocalTempFile.commit.__code__:
        frame = frame.f_back
    if frame is None:
        return False
    temporary = frame.f_locals["self"]
    failure, full = left_by(), _is_full(temporary.fn)
    if failure is None and not full:
        return False
    temporary.discard()  # otherwise the cache would give it to its next reader
    if failure is None:
        raise OSError(
            errno.ENOSPC, "not stored: the disk of fsspec's cache is full, so the end of the file may be missing", path
        )
    # This `stacklevel` names the line that left the `with`.
    warnings.warn(f"{path}: {why_lost(failure)}", RuntimeWarning, stacklevel=7)
    return True


def _is_full(path: str) -> bool:
    disk = os.statvfs(path)
    free = disk.f_bfree if os.geteuid() == 0 else disk.f_bavail
    return disk.f_blocks > 0 and free * disk.f_frsize < ROOM_BYTES
