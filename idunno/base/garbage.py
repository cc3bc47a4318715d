# Keeps the garbage collector away from objects that stay until the
# process ends.
from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager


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
