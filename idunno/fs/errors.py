# Turns the cluster's errors into those that programs expect of a filesystem.
#
# Rule 1: every error is an OSError with the cluster's own message. The original is its `__cause__`.
from __future__ import annotations

import errno

from idunno.base.errors import (
    Conflict,
    DeadlineExceeded,
    DiskFailed,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unauthenticated,
)


class ConflictError(OSError):
    """The file got a new version after it was opened: read it again, then write again."""


def os_error(error: IdunnoError, path: str, *, create: bool = False) -> OSError:
    """`create`: the file had to be new, so a conflict means that it exists already."""
    text = str(error)
    match error:
        case NotFound():
            return FileNotFoundError(errno.ENOENT, text, path)
        case Conflict():
            return FileExistsError(errno.EEXIST, text, path) if create else ConflictError(errno.ESTALE, text, path)
        case PermissionDenied() | Unauthenticated():
            return PermissionError(errno.EACCES, text, path)
        case DeadlineExceeded():
            return TimeoutError(errno.ETIMEDOUT, text, path)
        case InvalidArgument():
            return OSError(errno.EINVAL, text, path)
        case Exhausted() | DiskFailed():
            return OSError(errno.ENOSPC, text, path)
        case _:
            return OSError(errno.EIO, text, path)
