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
"""Other jobs of the model wait for the end of a split, and a lost worker loses it."""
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
"""The last splits may be this many times shorter than the cluster's shortest task."""
TAIL_S: Final = 0.25
"""They are halved down to this."""
GIVEN_TAIL_S: Final = 1.0
"""The same with a user's batch size, which gives way only where rates would be unfair."""
TAIL_ROUNDS: Final = 2
"""The rows from a split on are enough for so many of its size in each slot."""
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
    """Divides a run of about `rows` into splits. `batch_size`: a user's limit for each split.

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
        tail_s = max(GIVEN_TAIL_S if batch_size else TAIL_S, capacity.shortest_s / TAIL_PIECES)
        self._tail_rows = math.ceil(max(tail_s / row_s, ROWS_MIN))

    def _size(self, left: int) -> int:
        """The rows of a split that begins `left` rows before the run's end. The last ones get ever
        smaller, so that the run can use all slots until it ends."""
        if self._slots == 1:
            return self.rows
        return min(self.rows, max(self._tail_rows, int(left / TAIL_ROUNDS / self._slots)))

    def _tapered(self, rows: range, later: int, least: float = 1) -> Iterator[range]:
        """A split, halved as often as the run's end needs, but not below about `least` rows."""
        size = self._size(later + len(rows))
        if self._size(later) == self.rows or len(rows) <= 1.5 * max(size, least):
            yield rows
            return
        front, back = rows[: len(rows) // 2], rows[len(rows) // 2 :]
        yield from self._tapered(front, later + len(back), least)
        yield from self._tapered(back, later, least)

    def divides(self, file: Entry, later: int, *, has_footer: bool) -> bool:
        """Whether the planner should open a table. All slots wait meanwhile."""
        rows = self._cost.rows_of(file)
        if self._is_given or rows <= 1.5 * self._size(later + rows):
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
                is_media = not self._is_given and fetched > MEDIA_ROW_BYTES * (rows[last] - rows[first])
                if is_media and after < (self._slots - 1) * count:
                    yield from self._pieces(usual, max(self._size(after), count // self._slots), fetched, MEDIA_GAIN)
                else:
                    for piece in self._tapered(range(usual.first, usual.last), after, self._least_rows(fetched, GAIN)):
                        yield Span(piece.start, piece.stop, text)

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
        least = self._least_rows(fetched_bytes, gain)
        count = max(1, math.ceil(rows / size) if self._is_given else round(rows / max(size, least)))
        for first, last in pairwise(span.first + rows * at // count for at in range(count + 1)):
            yield Span(first, last, span.text)

    def _least_rows(self, fetched_bytes: int, gain: int) -> float:
        """Of a piece for which these bytes are worth fetching again."""
        least_s = min(2 * LONG_S, gain * fetched_bytes / READ_BYTES_PER_S)
        return min(least_s / self._cost.seconds, UNDIVIDED_BYTES_MAX / self._cost.output_bytes)

    def groups(self, files: Sequence[Entry], later: int) -> Iterator[list[Entry]]:
        """The splits of files that are one row each."""
        later += len(files)
        for usual in _groups(files, min(self.rows, GROUP_FILES_MAX)):
            later -= len(usual)
            for piece in self._tapered(range(len(usual)), later):
                yield usual[piece.start : piece.stop]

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
