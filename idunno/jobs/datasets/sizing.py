"""Chooses the size of splits (`idunno docs internals/datasets`)."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Annotated, Final, NamedTuple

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
SHARED_SPLITS_PER_SLOT: Final = 32
"""Beside other jobs, so that even a short run has enough turns for a fair share."""
SHARED_S: Final = 1.0
"""No split is made shorter for that."""
TAIL_PIECES: Final = 3
"""The last splits of a short run are divided into this many, of at least TAIL_S."""
TAIL_S: Final = 0.25
ROWS_MIN: Final = 4
"""Holds unless it would leave slots idle: on a busy machine, the sample makes any row seem slow."""
SPLITS_WANTED_MAX: Final = 200_000
SPLIT_BYTES: Final = 64 * 1024**2
"""Read or written. Each slot has a copy on its node's disk."""
UNDIVIDED_BYTES_MAX: Final = 3 * SPLIT_BYTES
GROUP_FILES_MAX: Final = 4_096
SMALL_TABLE_BYTES: Final = 1024**2
GROUP_TABLES_MAX: Final = 128
"""The ledger keeps a count or an error for each, and a process keeps them all open."""
READ_BYTES_PER_S: Final = 100e6
FOOTER_S: Final = 0.01
GAIN: Final = 20
"""Work that only serves to divide other work takes at most this fraction of it."""
MEDIA_ROW_BYTES: Final = 4_096
MEDIA_GAIN: Final = 2
"""GAIN for the last splits of larger rows. Their long row groups would leave slots idle."""

Positive = Annotated[float, msgspec.Meta(ge=1e-12, le=1e15)]


class RowCost(msgspec.Struct, frozen=True):
    """Of one row, by the sample."""

    seconds: Positive
    file_bytes: Positive
    fetched_bytes: Positive  # less than `file_bytes` if not all columns are needed
    output_bytes: Positive

    def rows_of(self, file: Entry) -> int:
        return max(1, round(file.size / self.file_bytes))


class RunCapacity(NamedTuple):
    """What the cluster offers to a run."""

    slots: int
    shortest_s: float = 0.0  # of a task, so that the leader keeps up
    is_shared: bool = False  # with other jobs, which also use the slots that its end leaves idle


class Sizer:
    """Divides a run of about `rows` into splits. `batch_size`: a user's rows for each split.

    In all methods, `later` is the number of the run's rows that follow the given ones.
    """

    def __init__(self, cost: RowCost, rows: int, capacity: RunCapacity, batch_size: int = 0) -> None:
        self._cost, self._slots, self._is_given = cost, capacity.slots, bool(batch_size)
        self._row_s = row_s = cost.seconds + cost.fetched_bytes / READ_BYTES_PER_S
        self._row_bytes = max(cost.fetched_bytes, cost.output_bytes)
        self._share = rows / capacity.slots
        size = max(SPLIT_S / row_s, min(PART_ROWS, LONG_S / row_s), rows / SPLITS_WANTED_MAX)
        size = min(size, max(self._share / SPLITS_PER_SLOT, SHORT_S / row_s))
        if capacity.is_shared:
            size = min(size, max(self._share / SHARED_SPLITS_PER_SLOT, SHARED_S / row_s))
        least = min(max(ROWS_MIN, capacity.shortest_s / row_s), math.ceil(self._share))
        self.rows = batch_size or max(1, int(min(max(size, least), SPLIT_BYTES / self._row_bytes)))
        self._tail_rows = self.rows
        if not (batch_size or capacity.is_shared) and self._share < GAIN * self.rows:
            self._tail_rows = min(self.rows, math.ceil(max(self.rows / TAIL_PIECES, TAIL_S / row_s, ROWS_MIN)))

    def _size(self, later: int) -> int:
        """The rows of a split. The last ones of a short run are smaller, so slots end together."""
        return self._tail_rows if later < (self._slots - 1) * self.rows else self.rows

    def divides(self, file: Entry, later: int, *, has_footer: bool) -> bool:
        """Whether the planner should open a table. All slots wait meanwhile."""
        rows = self._cost.rows_of(file)
        if self._is_given or rows <= 1.5 * self._size(later):
            return self._is_given
        seconds, opening_s = rows * self._row_s, FOOTER_S if has_footer else file.size / READ_BYTES_PER_S
        is_too_large = seconds > 2 * LONG_S or rows * self._row_bytes > UNDIVIDED_BYTES_MAX or rows > self._share
        is_in_tail = self._size(later) < self.rows  # there, the slots would wait for the file instead
        return is_too_large or seconds > (TAIL_PIECES if is_in_tail else GAIN) * self._slots * opening_s

    def spans(self, layout: Layout, later: int) -> Iterator[Span]:
        """The splits of a table: small blocks are joined, and large ones divided."""
        whole = layout.text
        rows, offsets = [0, *accumulate(layout.rows)], [*accumulate(layout.sizes, initial=whole.start if whole else 0)]
        for first, last in pairwise([0, *self._cuts(rows, offsets)]):
            text = whole and TextRange(whole.head, offsets[first], offsets[last], rows[first])
            fetched = offsets[last] - offsets[first]
            for usual in self._pieces(Span(rows[first], rows[last], text), self.rows, fetched):
                count, after = usual.last - usual.first, later + rows[-1] - usual.last
                if fetched > MEDIA_ROW_BYTES * (rows[last] - rows[first]) and after < (self._slots - 1) * count:
                    yield from self._pieces(usual, max(self._size(after), count // self._slots), fetched, MEDIA_GAIN)
                else:
                    yield from self._pieces(usual, self._size(after), fetched)

    def _cuts(self, rows: Sequence[int], offsets: Sequence[int]) -> Iterator[int]:
        """Between blocks, each at the boundary that is nearest to an equal share."""
        size, first = rows[-1] / max(1, round(rows[-1] / self.rows)), 0
        for at in range(1, len(rows) - 1):
            if (rows[at] + rows[at + 1]) / 2 - rows[first] > size or offsets[at + 1] - offsets[first] > SPLIT_BYTES:
                yield (first := at)
        yield len(rows) - 1

    def _pieces(self, span: Span, size: int, fetched_bytes: int, gain: int = GAIN) -> Iterator[Span]:
        """Equal pieces of about `size` rows, or more if each must fetch many bytes again."""
        rows = span.last - span.first
        least_s = min(2 * LONG_S, gain * fetched_bytes / READ_BYTES_PER_S)
        least = min(least_s / self._cost.seconds, UNDIVIDED_BYTES_MAX / self._cost.output_bytes)
        count = max(1, math.ceil(rows / size) if self._is_given else round(rows / max(size, least)))
        for first, last in pairwise(span.first + rows * at // count for at in range(count + 1)):
            yield Span(first, last, span.text)

    def groups(self, files: Sequence[Entry], later: int) -> Iterator[list[Entry]]:
        """The splits of files that are one row each."""
        later += len(files)
        for usual in _groups(files, min(self.rows, GROUP_FILES_MAX)):
            later -= len(usual)
            yield from _groups(usual, self._size(later))

    def table_groups(self, files: Sequence[Entry]) -> Iterator[list[Entry]]:
        """The splits of small tables, which would cost far more than their rows if each had one."""
        rows = sum(map(self._cost.rows_of, files)) / len(files)
        return _groups(files, max(1, min(GROUP_TABLES_MAX, int(self.rows / rows))))


def _groups(files: Sequence[Entry], files_max: int) -> Iterator[list[Entry]]:
    """About equal groups, of at most `files_max` files and SPLIT_BYTES."""
    count = math.ceil(len(files) / files_max)
    for first, last in pairwise(len(files) * at // count for at in range(count + 1)):
        group: list[Entry] = []
        size = 0
        for file in files[first:last]:
            if group and size + file.size > SPLIT_BYTES:
                yield group
                group, size = [], 0
            group.append(file)
            size += file.size
        yield group
