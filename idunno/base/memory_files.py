# Files without a name that lie in memory, to hand to other processes.
from __future__ import annotations

import fcntl
import os
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ctypes import CDLL

_FLAGS = 1 | 2  # MFD_CLOEXEC, MFD_ALLOW_SEALING
_ADD_SEALS, _SIZE_SEALS = 1033, 1 | 2 | 4  # F_SEAL_SEAL, F_SEAL_SHRINK, F_SEAL_GROW


def memory_file(name: str) -> int:
    """The descriptor of an empty one. `name` shows up in /proc. Raises OSError."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, _FLAGS)
    # The Python of conda is made for older systems and lacks the call. The C library has it.
    import ctypes

    found: int = _libc().memfd_create(name.encode(), _FLAGS)
    if found < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return found


@cache
def _libc() -> CDLL:
    """Loading it takes several times as long as the call, which a request may make."""
    import ctypes

    return ctypes.CDLL(None, use_errno=True)


def fix_size(descriptor: int, size: int) -> None:
    """Give a memory file its size for good. Whoever has mapped it would die if it were cut."""
    os.ftruncate(descriptor, size)
    fcntl.fcntl(descriptor, _ADD_SEALS, _SIZE_SEALS)
