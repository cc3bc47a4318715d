"""The system calls for namespaces and mounts, which Python 3.11 lacks. Each raises OSError."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

# From <linux/sched.h> and <linux/mount.h>.
MOUNTS: Final = 0x20000
NETWORK: Final = 0x40000000
_USERS, _FOLDERS = 0x10000000, 0x200
_CAPABILITIES_VERSION: Final = 0x20080522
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
    from concurrent.futures import ThreadPoolExecutor  # it would slow the start of a model's process

    with ThreadPoolExecutor(1) as thread:
        thread.submit(create, _FOLDERS).result()  # one of mounts changes its root and working directory
        thread.submit(enter, descriptor).result()
        return thread.submit(work).result()


@contextmanager
def own_mounts() -> Iterator[None]:
    """Move this process, which has one thread, into a new namespace of mounts. It may mount during
    the context. Without root that takes a namespace of users, in which it keeps its ids."""
    user, group = os.geteuid(), os.getegid()
    create(MOUNTS | _USERS if user else MOUNTS)
    if user:
        for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
            with open(f"/proc/self/{name}", "w", encoding="ascii") as file:
                file.write(text)
    keep_mounts_private()
    yield
    if user:  # it has got all capabilities there
        _call("capset", (ctypes.c_uint32 * 2)(_CAPABILITIES_VERSION), (ctypes.c_uint32 * 6)())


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


def bind_tree(source: str, target: str) -> None:
    """With the mounts below it."""
    _call("mount", os.fsencode(source), os.fsencode(target), None, _BIND | _RECURSIVE, None)


def _call(function: str, *arguments: object) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{function}: {os.strerror(code)}")
