"""Confines CAP_NET_BIND_SERVICE, which a system unit grants, to one thread of the node.

Children must not inherit it. Nor may the main thread keep it: the kernel would then hide
/proc/PID/fd from the node's own user, and commands such as `idunno down` find a node there.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

_STATUS: Final = Path("/proc/self/status")
_VERSION_3: Final = 0x20080522  # <linux/capability.h>
_NET_BIND_SERVICE: Final = 1 << 10
_EFFECTIVE, _PERMITTED, _INHERITABLE, _INHERITABLE_HIGH = 0, 1, 2, 5  # the words of capget(2)
_binder: Final = ThreadPoolExecutor(1, "bind")


def confine_capabilities() -> None:
    """Call it before any other thread starts, since each has its own sets. Raises OSError."""
    if not _STATUS.exists() or b"CapInh:\t0000000000000000" in _STATUS.read_bytes():
        return
    import ctypes  # other nodes start without it

    libc, sets = ctypes.CDLL(None, use_errno=True), (ctypes.c_uint32 * 6)()

    def call(function: str) -> None:
        if libc[function]((ctypes.c_uint32 * 2)(_VERSION_3, 0), sets) != 0:
            raise OSError(ctypes.get_errno(), function)

    call("capget")
    sets[_INHERITABLE] = sets[_INHERITABLE_HIGH] = 0  # the kernel clears the ambient set with it
    call("capset")
    with_bind_capability(lambda: None)  # starts the thread, with a copy of the sets
    if os.geteuid() != 0:  # root's children get all capabilities again, and must not have more than it
        sets[_EFFECTIVE] &= ~_NET_BIND_SERVICE
        sets[_PERMITTED] &= ~_NET_BIND_SERVICE
        call("capset")


def with_bind_capability[T](work: Callable[[], T]) -> T:
    """Run `work`, which must not block, in the thread that has the capability if any has."""
    return _binder.submit(work).result()
