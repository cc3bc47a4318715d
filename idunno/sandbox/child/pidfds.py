"""Descriptors of processes. A Python that was built for old kernels, as many of uv and conda are,
lacks `os.pidfd_open` and `signal.pidfd_send_signal`."""

from __future__ import annotations

import ctypes
import os
from typing import Final

# The numbers of these system calls are the same on x86_64 and aarch64.
_SEND_SIGNAL: Final = 424
_OPEN: Final = 434
_GET_DESCRIPTOR: Final = 438
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


def pidfd_open(pid: int) -> int:
    """Raises OSError."""
    return _system_call(_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """`descriptor` may also be that of a folder of /proc. Raises OSError."""
    _system_call(_SEND_SIGNAL, descriptor, number, 0, 0)


def copy_descriptor(pid: int, descriptor: int) -> int:
    """A descriptor of this process for the same open file as one of another. Raises OSError."""
    process = pidfd_open(pid)
    try:
        return _system_call(_GET_DESCRIPTOR, process, descriptor, 0)
    finally:
        os.close(process)


def _system_call(*arguments: int) -> int:
    result: int = _LIBC.syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
