# Ends the process if a call with synthetic inputs takes too long. The agent then loads the model
# again, without them.
#
# Why: an exception raised into a model's code may leave it half initialized, and silently wrong.
from __future__ import annotations

import faulthandler
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from idunno.models.timeouts import Timeouts
from idunno.runner.interface import timeouts

LOAD_SHARE: Final = 0.9
"""The usable share of the load timeout: the process must end before the agent gives up."""


class Watchdog:
    """Create it when the load begins."""

    def __init__(self, limits: Timeouts) -> None:
        self._call_s, self._deadline_s = limits.call_s, timeouts.load_clock_s() + LOAD_SHARE * limits.load_s

    @contextmanager
    def call(self) -> Iterator[None]:
        # Its thread needs no GIL, so it also ends a call that hangs in a library.
        left_s = max(self._deadline_s - timeouts.load_clock_s(), 0.001)
        faulthandler.dump_traceback_later(min(self._call_s, left_s), file=2, exit=True)
        try:
            yield
        finally:
            faulthandler.cancel_dump_traceback_later()
