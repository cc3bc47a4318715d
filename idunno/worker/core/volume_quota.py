"""When a process must end for the size of its volume. No file is ever removed for that."""

from __future__ import annotations

from typing import Final

STRIKES_MAX: Final = 3
"""After so many ends in a row, no process starts until there is room, or another version."""
MARGIN_PERCENT: Final = 10
"""A process that starts above the limit may add this share of it: a deletion needs a journal."""
DISK_MARGIN_BYTES: Final = 16 * 1024**2
"""What a process may add on a disk that is nearly full."""


class VolumeQuota:
    """The size of one volume. Its methods get the current limit."""

    def __init__(self, model: str) -> None:
        self._model = model
        self.size = 0
        self.is_disk_low = False
        self._smallest: int | None = None  # since the process started
        self._smallest_on_low_disk: int | None = None
        self._strikes = 0

    def on_start(self, *, is_other_version: bool) -> None:
        self._smallest = self._smallest_on_low_disk = None
        if is_other_version:
            self._strikes = 0

    def excuse_growth(self) -> None:
        """A command has caused the last excess. The process gets the margin of one that starts,
        but no more of a disk that is nearly full."""
        self._smallest = None
        self._strikes = max(0, self._strikes - 1)

    def on_measured(self, size: int | None, limit: int) -> str:
        """Returns why the process must end, or "". None: the size is not known."""
        if size is None:
            must_end = self.is_disk_low
        else:
            self.size = size
            self._smallest = min(size, self._smallest or size)
            self._smallest_on_low_disk = min(size, self._smallest_on_low_disk or size) if self.is_disk_low else None
            allowed = limit if self._smallest <= limit else self._smallest + limit * MARGIN_PERCENT // 100
            must_end = size > min(allowed, (self._smallest_on_low_disk or size) + DISK_MARGIN_BYTES)
        self._strikes = self._strikes + must_end if self._lack(limit) else 0
        return self._lack(limit) if must_end else ""

    def obstacle(self, limit: int) -> str:
        """Why no process may start, or ""."""
        return self._lack(limit) if self._strikes >= STRIKES_MAX else ""

    def _lack(self, limit: int) -> str:
        if self.size > limit:
            return (
                f"its volume has {self.size / 1e6:,.1f} MB, and may have {limit / 1e6:,.1f} MB; no file is lost: "
                f"raise the limit with `idunno config {self._model} --volume-size SIZE`"
            )
        if self.is_disk_low:
            return "the disk with its volume is nearly full; no file is lost: free some space there, or move the volume"
        return ""
