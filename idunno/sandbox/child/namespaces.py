"""The system calls for namespaces and mounts, which Python 3.11 lacks. Each raises OSError."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final, TypeVar

# From <linux/sched.h> and <linux/mount.h>.
MOUNTS: Final = 0x20000
NETWORK: Final = 0x40000000
_BIND, _RECURSIVE, _SLAVE = 0x1000, 0x4000, 0x80000
_SET_ATTRIBUTES, _READ_ONLY, _CURRENT_FOLDER = 442, 1, -100

T = TypeVar("T")


def create(kind: int) -> None:
    """Move this thread into a new namespace."""
    _call("unshare", kind)


def enter(descriptor: int) -> None:
    """Move this thread into a namespace. For one of users, it must be the only thread."""
    _call("setns", descriptor, 0)


def within(descriptor: int, work: Callable[[], T]) -> T:
    """Do the work in a namespace. It gets a new thread, since only root could return from there."""
    with ThreadPoolExecutor(1) as thread:
        thread.submit(enter, descriptor).result()
        return thread.submit(work).result()


def keep_mounts_private() -> None:
    _call("mount", None, b"/", None, _RECURSIVE | _SLAVE, None)


def mount_tmpfs(target: str, options: str) -> None:
    _call("mount", b"tmpfs", os.fsencode(target), b"tmpfs", 0, options.encode())


def bind(source: str, target: str, *, is_writable: bool) -> None:
    _call("mount", os.fsencode(source), os.fsencode(target), None, _BIND, None)
    if not is_writable:
        attributes = (ctypes.c_uint64 * 4)(_READ_ONLY)
        size = ctypes.c_size_t(ctypes.sizeof(attributes))
        _call("syscall", _SET_ATTRIBUTES, _CURRENT_FOLDER, os.fsencode(target), 0, attributes, size)


def _call(function: str, *arguments: object) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{function}: {os.strerror(code)}")
