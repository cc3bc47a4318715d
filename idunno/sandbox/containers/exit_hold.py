"""Holds a container's process 1 at its exit, at which the kernel would kill all the others."""

from __future__ import annotations

import ctypes
import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

# From <linux/ptrace.h>.
_CONTINUE, _SEIZE, _LISTEN = 7, 0x4206, 0x4208
_EXIT_EVENT, _STOP_EVENT = 6, 128
_TRACE_EXIT: Final = 1 << _EXIT_EVENT


class ExitHold:
    """The tracer of process 1, until the thread that has made it ends. Raises OSError."""

    def __init__(self, first: Path) -> None:
        self._pid, self._is_reached = _pid_here(first), False
        self._trace(_SEIZE, _TRACE_EXIT)

    def poll(self) -> bool:
        """Whether the process has reached its exit. Each signal to it waits for the next call."""
        while not self._is_reached:
            pid, status = os.waitpid(self._pid, os.WNOHANG)
            if not pid:
                break
            event, number = status >> 16, os.WSTOPSIG(status)
            if event == _EXIT_EVENT or not os.WIFSTOPPED(status):
                self._is_reached = True
            elif event != _STOP_EVENT:
                self._trace(_CONTINUE, number)
            else:  # a copy of its volume pauses it, or has ended
                self._trace(_CONTINUE if number == signal.SIGTRAP else _LISTEN, 0)
        return self._is_reached

    def _trace(self, request: int, data: int) -> None:
        if ctypes.CDLL(None, use_errno=True).ptrace(*map(ctypes.c_long, (request, self._pid, 0, data))) < 0:
            raise OSError(ctypes.get_errno(), f"ptrace: {os.strerror(ctypes.get_errno())}")


def _pid_here(first: Path) -> int:
    """`first` is a folder of the enclosure's /proc, which has other numbers than ours."""
    namespace = os.readlink(first / "ns/pid")
    for process in (Path("/proc", name) for name in os.listdir("/proc") if name.isdigit()):
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it is not of this container
            if os.readlink(process / "ns/pid") == namespace and b"\t1\nNSpgid:" in (process / "status").read_bytes():
                return int(process.name)
    raise ProcessLookupError
