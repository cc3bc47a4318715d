"""The folders in which `idunno try` and `--fetch` keep installed packages."""

from __future__ import annotations

import os
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from idunno.base.errors import Unavailable
from idunno.client.connection.locate import home

TRIALS_MAX: Final = 16


def locked_cache(cleanup: ExitStack) -> Path:
    """A node removes the packages that it does not know, so no two may share a cache."""
    import fcntl

    for number in range(TRIALS_MAX):
        cache = home(os.environ).resolve() / "try" / str(number)
        cache.mkdir(0o700, parents=True, exist_ok=True)
        with suppress(BlockingIOError):  # it is in use
            fcntl.flock(cleanup.enter_context((cache / "lock").open("w")), fcntl.LOCK_EX | fcntl.LOCK_NB)
            return cache
    raise Unavailable(f"`idunno try` or `--fetch` is running {TRIALS_MAX} times already: wait until one has ended")
