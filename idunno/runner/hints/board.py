"""What the watches of a process share: the count of its requests, and its hints."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import Final

from idunno.models.hosted.execution import Hint

HINTS_MAX: Final = 16
REPORT_S: Final = 0.25
"""The least time between two reports that differ only in their numbers."""


class Traffic:
    """Counts a web app's requests, or the calls of another model."""

    def __init__(self) -> None:
        self.begun = self.ended = 0

    @property
    def open(self) -> int:
        return self.begun - self.ended


class Board:
    """The current hints. `report` gets all of them."""

    def __init__(self) -> None:
        self.report: Callable[[list[Hint]], None] | None = None
        self._hints: dict[object, Hint] = {}
        self._report_s = 0.0
        self._lock = threading.Lock()

    def show(self, hint: Hint) -> None:
        """Add a hint, or replace its numbers."""
        with self._lock:
            is_new = hint.key not in self._hints
            if is_new and len(self._hints) >= HINTS_MAX:
                return
            self._hints[hint.key] = hint
            if is_new or hint.count.bit_count() == 1 or time.monotonic() >= self._report_s:
                self._report()

    def withdraw(self, hint: Hint) -> None:
        with self._lock:
            if self._hints.pop(hint.key, None) is not None:
                self._report()

    def _report(self) -> None:
        self._report_s = time.monotonic() + REPORT_S
        if self.report is not None:
            self.report(list(self._hints.values()))


TRAFFIC: Final = Traffic()
BOARD: Final = Board()


def file_in(folder: str, frame: FrameType) -> str:
    """The name of the frame's file in the model's folder; "" for other code."""
    path = frame.f_code.co_filename
    return path[len(folder) + 1 :] if path.startswith(folder + os.sep) else ""
