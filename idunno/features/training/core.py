# The output of a training or a conversion, as a client shows it.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from idunno.features.training.api import ENDED, Printed, TrainingInfo

LINE_BYTES_MAX: Final = 10_000


class Lines:
    """Splits the chunks of a training's output into lines."""

    def __init__(self, report: Callable[[str], None], what: str = "training") -> None:
        self.attempt = self.offset = 0
        self._report, self._what, self._begun, self._waits = report, what, b"", 0

    def update(self, info: TrainingInfo, printed: Printed) -> None:
        self._waits = self._waits + 1 if info.state == "waiting" else 0
        if self._waits == 10:  # some seconds
            self._report(f"idunno: {info.reason}")
        if printed.attempt > self.attempt:
            self.attempt, self.offset, self._begun = printed.attempt, 0, b""
            if self.attempt > 1:
                self._report(f"idunno: the {self._what} was restarted (attempt {self.attempt})")
        if printed.attempt == self.attempt:
            if printed.offset > self.offset:
                self._report(f"idunno: {printed.offset - self.offset:,} bytes are left out")
            self.offset = printed.offset + len(printed.text)
            self._begun += printed.text
        *whole, begun = self._begun.split(b"\n")
        self._begun = begun[-LINE_BYTES_MAX:]
        for line in [*whole, *([begun] if begun and info.state in ENDED else [])]:
            # Show only the last state of a progress bar.
            self._report(line.rstrip(b"\r").rpartition(b"\r")[2].decode("utf-8", "replace"))
