# Replaces parts of the standard library that need more than the sandbox allows, although their
# callers do not.
#
# Rule 1: a stand-in uses only what the process may already use. The sandbox is not widened for it.
from __future__ import annotations

import _multiprocessing
import ctypes
import ctypes.util
import os
import pwd
import re
from pathlib import Path
from typing import Any, Final

LIBRARY_CACHE: Final = Path("/etc/ld.so.cache")
_SemLock: Any = _multiprocessing.SemLock
_getpwuid: Final = pwd.getpwuid


def install() -> None:
    vars(_multiprocessing)["SemLock"] = PrivateSemLock
    vars(ctypes.util)["find_library"] = find_library
    vars(pwd)["getpwuid"] = getpwuid


class PrivateSemLock(_SemLock):  # type: ignore[misc]
    """The base of all locks, queues and pools of `multiprocessing`, even of ThreadPool. The
    original is a file in /dev/shm, which all processes of a machine share. A process that cannot
    fork needs only a semaphore in its own memory."""

    def __new__(cls, kind: int, value: int, maxvalue: int, name: str, unlink: bool) -> Any:
        semaphore = (ctypes.c_long * 4)()  # sem_t
        if ctypes.CDLL(None, use_errno=True).sem_init(semaphore, 0, value):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        lock = cls._rebuild(ctypes.addressof(semaphore), kind, maxvalue, None)
        lock.semaphore = semaphore  # it must live as long as the lock
        return lock


def find_library(name: str) -> str | None:
    """The original runs ldconfig, gcc and ld. This one looks where the dynamic linker will."""
    pattern = rf"lib{re.escape(name)}\.so[.\d]*"
    folders = filter(None, os.environ.get("LD_LIBRARY_PATH", "").split(":"))
    paths = [path for folder in folders for path in Path(folder).glob("lib*") if re.fullmatch(pattern, path.name)]
    if not paths and LIBRARY_CACHE.exists():
        cached = re.findall(rb"\0(/[^\0]*/%b)(?=\0)" % os.fsencode(pattern), LIBRARY_CACHE.read_bytes())
        paths = [Path(os.fsdecode(path)) for path in cached]
    return max((path.name for path in paths if _can_read(path)), key=_soname_rank, default=None)


def _can_read(path: Path) -> bool:
    """`os.access` does not consult Landlock."""
    try:
        path.open("rb").close()
    except OSError:
        return False
    return True


def _soname_rank(name: str) -> tuple[int, int]:
    """Of libz.so, libz.so.1 and libz.so.1.3, the second ranks highest."""
    version = re.findall(r"\d+", name.rpartition(".so")[2])
    return int(version[0]) if version else -1, -len(version)


def getpwuid(uid: int, /) -> pwd.struct_passwd:
    """/etc/passwd cannot be read, because it names the machine's users."""
    if uid != os.getuid():
        return _getpwuid(uid)
    name, home = os.environ.get("USER", ""), os.environ.get("HOME", "")
    return pwd.struct_passwd((name, "x", uid, os.getgid(), "", home, "/bin/false"))
