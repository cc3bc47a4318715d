# How many rows of a task a model gets at once.
#
# Rule 1: between chunks the process can stop or serve requests. So the chunk size is limited by the
#         time that rows have taken so far.
# Rule 2: a chunk may take twice a call's fixed overhead. A smaller one would end hardly sooner, and
#         process far fewer rows.
from __future__ import annotations

from typing import Final

FIRST: Final = 16
"""While the model's speed is not known. A slow one takes a second for these, a fast one is known
after them."""
SLOWER_BY: Final = 4.0
"""After rows that were quick, such as unreadable ones, slow ones may follow: the next chunk counts
on at least a fourth of the time before."""
TRY_TWO: Final = 8
"""After this many chunks of one row, a chunk of two measures the call's fixed overhead."""


class ChunkSize:
    def __init__(self) -> None:
        self._each_s = 0.0  # expected for one row; 0.0: not known
        self._one_s = self._call_s = 0.0  # of a chunk of one row, and the call's part of that
        self._ones = 0

    def is_quicker_than(self, seconds: float) -> bool:
        """Whether one row is known to take less."""
        return 0 < self._each_s < seconds

    def rows(self, seconds: float) -> int:
        """How many rows take about this long: at least one."""
        return max(1, int(max(seconds, 2 * self._call_s) / self._each_s)) if self._each_s else FIRST

    def took(self, rows: int, seconds: float) -> None:
        self._each_s = max(seconds / rows, self._each_s / SLOWER_BY, 1e-9)
        if rows == 1:
            self._one_s, self._ones = seconds, (self._ones + 1) % TRY_TWO
            self._call_s = min(self._call_s, seconds) if self._ones else seconds
        else:
            self._one_s = min(self._one_s, seconds)
            self._call_s = (rows * self._one_s - seconds) / (rows - 1)
