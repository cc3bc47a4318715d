"""When a process must end for the size of its volume. No file is ever removed for that."""

from __future__ import annotations

from typing import Final

from idunno.sandbox.host.limits import DISK_RESERVE, DiskShare

STRIKES_MAX: Final = 3
"""After so many ends in a row, no process starts until there is room, or another version."""
MARGIN_PERCENT: Final = 10
"""A process that starts above the limit may add this share of it: a deletion needs a journal."""


class VolumeQuota:
    """The size of one volume. Its methods get the current limit."""

    def __init__(self, model: str) -> None:
        self._model = model
        self.size = 0
        self.is_disk_low = False
        self._smallest: int | None = None  # since the process started
        self._shares = DiskShare(), DiskShare()  # of the volume, and of all the process's files
        self._other_bytes, self._free_bytes = 0, 0  # when `size` was last known
        self._strikes = 0

    def on_start(self, *, is_other_version: bool) -> None:
        self._smallest, self._shares = None, (DiskShare(), DiskShare())
        if is_other_version:
            self._strikes = 0

    def excuse_growth(self) -> None:
        """A command has caused the last excess. The process gets the margins of one that starts."""
        self.on_start(is_other_version=False)
        self._strikes = max(0, self._strikes - 1)

    def on_measured(self, size: int | None, limit: int, free_bytes: int = DISK_RESERVE, other_bytes: int = 0) -> str:
        """Returns why the process must end, or "". None: the size is not known, so what the disk
        has lost counts as its growth. `other_bytes`: of the process's files that are not kept."""
        self.is_disk_low = free_bytes < DISK_RESERVE
        if size is None:
            self._free_bytes = max(self._free_bytes, free_bytes)
            must_end = self._fills_disk(self.size + self._free_bytes - free_bytes, free_bytes)
        else:
            self.size, self._other_bytes, self._free_bytes = size, other_bytes, free_bytes
            self._smallest = min(size, self._smallest or size)
            allowed = limit if self._smallest <= limit else self._smallest + limit * MARGIN_PERCENT // 100
            must_end = self._fills_disk(size, free_bytes) or size > allowed
        self._strikes = self._strikes + must_end if self._lack(limit) else 0
        return self._lack(limit) if must_end else ""

    def obstacle(self, limit: int) -> str:
        """Why no process may start, or ""."""
        return self._lack(limit) if self._strikes >= STRIKES_MAX else ""

    def _fills_disk(self, size: int, free_bytes: int) -> bool:
        """Both sizes must have grown: a shipped file joins the volume whole at its first change."""
        of_volume, of_all = self._shares
        total = size + self._other_bytes
        return (
            min(size - of_volume.allowed_bytes(size, free_bytes), total - of_all.allowed_bytes(total, free_bytes)) > 0
        )

    def _lack(self, limit: int) -> str:
        if self.size > limit:
            return (
                f"its volume has {self.size / 1e6:,.1f} MB, and may have {limit / 1e6:,.1f} MB; no file is lost: "
                f"raise the limit with `idunno config {self._model} --volume-size SIZE`"
            )
        if self.is_disk_low:
            return "the disk with its volume is nearly full; no file is lost: free some space there, or move the volume"
        return ""
