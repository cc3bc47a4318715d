# Ties a process to the node that started it.
from __future__ import annotations

import ctypes
import os
import signal
from contextlib import suppress
from typing import Final

_PR_SET_PDEATHSIG: Final = 1  # <linux/prctl.h>
OOM_SCORE: Final = 500
"""From -1,000 to 1,000: how soon the system kills a process if memory is short."""


def die_with(parent: int) -> None:
    """Have the system kill this process when its parent ends, and before its parent if memory is
    short."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG)")
    if os.getppid() != parent:  # the parent died before prctl
        raise SystemExit(0)
    with suppress(OSError), open("/proc/self/oom_score_adj", "w", encoding="ascii") as file:
        file.write(str(OOM_SCORE))
