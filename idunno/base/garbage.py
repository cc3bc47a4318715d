# Keeps the garbage collector away from objects that stay until the
# process ends, and from a call that it can deadlock.
from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType


@contextmanager
def lasting() -> Iterator[None]:
    """Make lasting objects (modules, the state of a million files) inside this context.

    The garbage collector does not search them, neither now nor later.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def thread_frames() -> dict[int, FrameType]:
    """The top frame of each thread. In older releases of Python 3.11, a collection during this
    call can deadlock the process."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return sys._current_frames()
    finally:
        if was_enabled:
            gc.enable()
