"""What transfers to folders and to S3 share: local files."""

from __future__ import annotations

import errno
import hashlib
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from idunno.base import descriptors
from idunno.base.errors import DiskFailed, IdunnoError, InvalidArgument, NotFound, PermissionDenied
from idunno.base.os_errors import reason
from idunno.base.tasks import stop_if_cancelled
from idunno.jobs.store import digest_of, staged_name

PLAIN: Final = os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY
"""Follows no symbolic link, and does not wait for the other end of a FIFO."""
KERNEL_STEP_BYTES: Final = 16 * 1024 * 1024
BUFFER_BYTES: Final = 256 * 1024


@contextmanager
def local_file(path: Path, flags: int) -> Iterator[int]:
    try:
        descriptor = os.open(path, flags | PLAIN)
    except FileNotFoundError:
        raise NotFound(f"the node's file {path.name} is gone: run the job again") from None
    with descriptors.closing_descriptor(descriptor):
        yield descriptor


def new_staged_name() -> str:
    return staged_name(int.from_bytes(os.urandom(8)))


def copy_range(source: int, start: int, end: int, target: int, offset: int) -> None:
    """For `in_thread`. Raises OSError, also if the source ends early."""
    in_kernel = hasattr(os, "copy_file_range")
    while start < end:
        stop_if_cancelled()
        if in_kernel:
            try:
                count = os.copy_file_range(source, target, min(end - start, KERNEL_STEP_BYTES), start, offset)
            except OSError:  # as between two file systems; a real fault comes again below
                count = 0
            in_kernel = count > 0
        elif data := os.pread(source, min(end - start, BUFFER_BYTES), start):
            descriptors.write(target, offset, [data])
            count = len(data)
        else:
            raise OSError(errno.EIO, "the file is shorter than its size")
        start += count
        offset += count


def read_digest(source: int) -> str:
    """For `in_thread`. Raises OSError."""
    hashed = hashlib.sha256()
    while data := os.read(source, BUFFER_BYTES):
        stop_if_cancelled()
        hashed.update(data)
    return digest_of(hashed)


def os_error(error: OSError, url: str) -> IdunnoError:
    if isinstance(error, IdunnoError):
        return error
    what = f"cannot use {url}: {reason(error)}"
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
        return PermissionDenied(f"{what}; give access to the account that runs the node")
    if error.errno in (errno.ENAMETOOLONG, errno.ENOTDIR, errno.EISDIR):
        return InvalidArgument(f"{what}; use another name")
    return DiskFailed(f"{what}; check the mount and the node's disk with `idunno doctor`")
