# How many queries of a task a model gets at once.
#
# Rule 1: between two chunks the process can be told to stop, and can answer others. So a chunk is
#         bounded by the time that queries have taken so far.
# Rule 2: a chunk may take twice the time that a call takes whatever its size. A smaller one would
#         end hardly sooner, and answer far less.
from __future__ import annotations

from typing import Final

FIRST: Final = 16
"""While the model's speed is not known. A slow one takes a second for these, a fast one is known
after them."""
SLOWER_BY: Final = 4.0
"""After rows that were quick, such as unreadable ones, slow ones may follow: the next chunk counts
on at least a fourth of the time before."""
TRY_TWO: Final = 8
"""After so many chunks of one query, one of two shows whether the time is the call's."""


class ChunkSize:
    def __init__(self) -> None:
        self._each_s = 0.0  # expected for one query; 0.0: not known
        self._one_s = self._call_s = 0.0  # of a chunk of one query, and the call's part of that
        self._ones = 0

    def is_quicker_than(self, seconds: float) -> bool:
        """Whether one query is known to take less."""
        return 0 < self._each_s < seconds

    def rows(self, seconds: float) -> int:
        """How many queries take about so long: at least one."""
        return max(1, int(max(seconds, 2 * self._call_s) / self._each_s)) if self._each_s else FIRST

    def took(self, rows: int, seconds: float) -> None:
        self._each_s = max(seconds / rows, self._each_s / SLOWER_BY, 1e-9)
        if rows == 1:
            self._one_s, self._ones = seconds, (self._ones + 1) % TRY_TWO
            self._call_s = min(self._call_s, seconds) if self._ones else seconds
        else:
            self._one_s = min(self._one_s, seconds)
            self._call_s = (rows * self._one_s - seconds) / (rows - 1)
