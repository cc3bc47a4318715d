# idunno/base/memory_files.py: files without a name that lie in memory, to hand to other processes.
from __future__ import annotations

import os

_CLOSE_ON_EXEC = 1  # MFD_CLOEXEC


def memory_file(name: str) -> int:
    """The descriptor of an empty one. `name` shows up in /proc. Raises OSError."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    # The Python of conda is made for older systems and lacks the call. The C library has it.
    import ctypes

    libc = ctypes.CDLL(None, use_errno=True)
    found: int = libc.memfd_create(name.encode(), _CLOSE_ON_EXEC)
    if found < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return found
