"""Chooses the size of splits (`idunno docs internals/datasets`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Annotated, Final

import msgspec

from idunno.jobs.datasets.pieces import Layout, Span, TextRange
from idunno.jobs.store import Entry

SPLIT_S: Final = 2.0
"""Other jobs wait for the end of a split, and shares are fair only over several of them."""
SHORT_S: Final = 0.5
"""The least for which a split's round trips are worth it."""
LONG_S: Final = 30.0
PART_ROWS: Final = 1_000
"""A part has at least so many, if they take less than LONG_S."""
SPLITS_PER_SLOT: Final = 8
"""So that the slots end at about the same time."""
SPLITS_WANTED_MAX: Final = 200_000
SPLIT_BYTES: Final = 64 * 1024**2
"""Read or written. Each slot has a copy on its node's disk."""
UNDIVIDED_BYTES_MAX: Final = 3 * SPLIT_BYTES
GROUP_FILES_MAX: Final = 4_096
READ_BYTES_PER_S: Final = 100e6
FOOTER_S: Final = 0.01
GAIN: Final = 20
"""Work that only serves to divide other work takes at most this fraction of it."""

Positive = Annotated[float, msgspec.Meta(ge=1e-12, le=1e15)]


class RowCost(msgspec.Struct, frozen=True):
    """Of one row, by the sample."""

    seconds: Positive
    file_bytes: Positive
    fetched_bytes: Positive  # less than `file_bytes` if not all columns are needed
    output_bytes: Positive

    def rows_of(self, file: Entry) -> int:
        return max(1, round(file.size / self.file_bytes))


class Sizer:
    """For a run of about `rows` on so many `slots`. `batch_size`: a user's rows for each split."""

    def __init__(self, cost: RowCost, rows: int, slots: int, batch_size: int = 0) -> None:
        self._cost, self._slots, self._is_given = cost, slots, bool(batch_size)
        self._row_s = cost.seconds + cost.fetched_bytes / READ_BYTES_PER_S
        self._row_bytes = max(cost.fetched_bytes, cost.output_bytes)
        self._share = rows / slots
        size = max(SPLIT_S / self._row_s, min(PART_ROWS, LONG_S / self._row_s), rows / SPLITS_WANTED_MAX)
        size = min(size, max(self._share / SPLITS_PER_SLOT, SHORT_S / self._row_s), SPLIT_BYTES / self._row_bytes)
        self.rows = batch_size or max(1, int(size))

    def divides(self, file: Entry, *, has_footer: bool) -> bool:
        """Whether the planner should open a table. All slots wait meanwhile."""
        rows = self._cost.rows_of(file)
        if self._is_given or rows <= 1.5 * self.rows:
            return self._is_given
        seconds, opening_s = rows * self._row_s, FOOTER_S if has_footer else file.size / READ_BYTES_PER_S
        is_too_large = seconds > 2 * LONG_S or rows * self._row_bytes > UNDIVIDED_BYTES_MAX or rows > self._share
        return is_too_large or seconds > GAIN * self._slots * opening_s

    def spans(self, layout: Layout) -> Iterator[Span]:
        """Small blocks are joined, and large ones divided."""
        whole = layout.text
        rows, offsets = [0, *accumulate(layout.rows)], [*accumulate(layout.sizes, initial=whole.start if whole else 0)]
        for first, last in pairwise([0, *self._cuts(rows, offsets)]):
            text = whole and TextRange(whole.head, offsets[first], offsets[last], rows[first])
            count = rows[last] - rows[first]
            pieces = self._pieces(count, offsets[last] - offsets[first])
            for start, end in pairwise(rows[first] + count * at // pieces for at in range(pieces + 1)):
                yield Span(start, end, text)

    def _cuts(self, rows: Sequence[int], offsets: Sequence[int]) -> Iterator[int]:
        """Between blocks, each at the boundary that is nearest to an equal share."""
        size, first = rows[-1] / max(1, round(rows[-1] / self.rows)), 0
        for at in range(1, len(rows) - 1):
            if (rows[at] + rows[at + 1]) / 2 - rows[first] > size or offsets[at + 1] - offsets[first] > SPLIT_BYTES:
                yield (first := at)
        yield len(rows) - 1

    def _pieces(self, rows: int, size: int) -> int:
        """For blocks of `size` bytes, which each piece must fetch again."""
        if self._is_given:
            return max(1, -(-rows // self.rows))
        least_s = min(2 * LONG_S, GAIN * size / READ_BYTES_PER_S)
        least = min(least_s / self._cost.seconds, UNDIVIDED_BYTES_MAX / self._cost.output_bytes)
        return max(1, round(rows / max(self.rows, least)))

    def groups(self, files: Sequence[Entry]) -> Iterator[list[Entry]]:
        """Of files that are one row each."""
        count = -(-len(files) // min(self.rows, GROUP_FILES_MAX))
        group: list[Entry] = []
        size = 0
        for file in files:
            if group and (len(group) * count >= len(files) or size + file.size > SPLIT_BYTES):
                yield group
                group, size = [], 0
            group.append(file)
            size += file.size
        yield group
