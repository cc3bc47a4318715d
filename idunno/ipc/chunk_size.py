# How many rows of a task a model gets at once.
#
# Rule 1: between chunks the process can stop or serve requests. So the chunk size is limited by the
#         time that rows have taken so far.
# Rule 2: a chunk may take twice a call's fixed overhead. A smaller one would end hardly sooner, and
#         process far fewer rows.
# Rule 3: a wide table's work for each column is such an overhead, but does not show in the times:
#         a chunk of one row often finds it parsed already. So there only the model's own time can
#         make a chunk shorter than WIDE_ROWS.
from __future__ import annotations

from typing import Final

FIRST_ROWS: Final = 16
"""The first chunk's size: a second of work for a slow model, and enough to time a fast one."""
GROWTH_MAX: Final = 4.0
"""The limit on a chunk's growth: slow rows may follow quick ones, such as unreadable rows."""
PROBE_AFTER: Final = 8
"""After this many chunks of one row, a chunk of two measures the call's fixed overhead."""
WIDE_COLUMNS: Final = 200
"""Reading and storing a chunk of so many columns takes 5 ms, however few rows it has."""
WIDE_ROWS: Final = 400
"""The cells of so many rows take about as long as the work for their columns."""


class ChunkSize:
    def __init__(self) -> None:
        self._row_s = 0.0  # expected for one row; 0.0: not known
        self._single_s = self._overhead_s = 0.0  # a one-row chunk's time, and a call's fixed overhead
        self._singles = 0

    def is_quicker_than(self, seconds: float) -> bool:
        """Whether one row is known to take less."""
        return 0 < self._row_s < seconds

    def rows(self, seconds: float) -> int:
        """How many rows take about this long: at least one."""
        return max(1, int(max(seconds, 2 * self._overhead_s) / self._row_s)) if self._row_s else FIRST_ROWS

    def took(self, rows: int, seconds: float) -> None:
        self._row_s = max(seconds / rows, self._row_s / GROWTH_MAX, 1e-9)
        if rows == 1:
            self._single_s, self._singles = seconds, (self._singles + 1) % PROBE_AFTER
            self._overhead_s = min(self._overhead_s, seconds) if self._singles else seconds
        else:
            self._single_s = min(self._single_s, seconds)
            self._overhead_s = (rows * self._single_s - seconds) / (rows - 1)


class TaskChunkSize:
    """For the rows of a job, which are also read and stored."""

    def __init__(self) -> None:
        self._whole, self._model = ChunkSize(), ChunkSize()
        self._is_wide = False

    def rows(self, seconds: float) -> int:
        least = min(WIDE_ROWS, self._model.rows(seconds)) if self._is_wide else 1
        return max(least, self._whole.rows(seconds))

    def took(self, rows: int, seconds: float, *, model_s: float, columns: int) -> None:
        """`model_s`: the model's part of the time. `columns`: those read or kept, of a table."""
        self._whole.took(rows, seconds)
        self._model.took(rows, model_s)
        self._is_wide = columns >= WIDE_COLUMNS
