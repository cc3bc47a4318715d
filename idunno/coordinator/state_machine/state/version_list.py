# The versions of one file, ascending by number. A list never changes; a change makes a new one.
#
# Rule 1: A few versions are a tuple, because there are millions of such files. Many versions are
#         full parts and a tail, so that one more version copies only the tail. With a single tuple,
#         a put copied as many references as its file had versions: 1.8 ms at 100,000.
# Rule 2: Nobody can see which of the two forms it is. A snapshot has the same bytes.
from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain
from typing import Final, overload

from idunno.coordinator.state_machine.schema.records import VersionRecord

PART: Final = 256
"""The versions in a full part. It is copied in a microsecond."""

Part = tuple[VersionRecord, ...]


class History(Sequence[VersionRecord]):
    """A list of more than PART versions."""

    __slots__ = ("_starts", "_tail", "full")

    def __init__(self, full: tuple[Part, ...], tail: Part, starts: tuple[int, ...] | None = None) -> None:
        """`starts`: the positions at which the full parts and the tail begin."""
        self.full, self._tail = full, tail
        self._starts = starts if starts is not None else tuple(accumulate(map(len, full), initial=0))

    def parts(self) -> tuple[Part, ...]:
        return (*self.full, self._tail)

    def appended(self, record: VersionRecord) -> History:
        if len(self._tail) < PART:
            return History(self.full, (*self._tail, record), self._starts)
        return History(self.parts(), (record,), (*self._starts, len(self)))

    def __len__(self) -> int:
        return self._starts[-1] + len(self._tail)

    def __iter__(self) -> Iterator[VersionRecord]:
        return chain.from_iterable(self.parts())

    @overload
    def __getitem__(self, at: int) -> VersionRecord: ...
    @overload
    def __getitem__(self, at: slice) -> Part: ...
    def __getitem__(self, at: int | slice) -> VersionRecord | Part:
        if isinstance(at, slice):
            indexes = range(len(self))[at]
            few = len(indexes) < len(self) // 8
            return tuple([self[index] for index in indexes]) if few else tuple(self)[at]
        index = at + len(self) if at < 0 else at
        if not 0 <= index < len(self):
            raise IndexError(f"no version at {at} of {len(self)}")
        part = bisect_right(self._starts, index) - 1
        return (self.full[part] if part < len(self.full) else self._tail)[index - self._starts[part]]


Versions = Part | History


def of(records: Iterable[VersionRecord]) -> Versions:
    """A list of these records, in the form that fits their number."""
    every = tuple(records)
    if len(every) <= PART:
        return every
    parts = tuple(every[at : at + PART] for at in range(0, len(every), PART))
    return History(parts[:-1], parts[-1])


def appended(versions: Versions, record: VersionRecord) -> Versions:
    """The list with one more record, which must have a higher number."""
    if isinstance(versions, tuple):
        return (*versions, record) if len(versions) < PART else History((versions,), (record,))
    return versions.appended(record)


def without(versions: Versions, numbers: frozenset[int]) -> tuple[Versions, Part]:
    """The versions without these numbers, and the versions with them. Parts that hold none of the
    numbers are shared with the old list."""
    if not numbers:
        return versions, ()
    low, high = min(numbers), max(numbers)
    kept, gone = list[Part](), list[VersionRecord]()
    for part in versions.parts() if isinstance(versions, History) else (versions,):
        if not part or part[-1].version < low or high < part[0].version:
            kept.append(part)
            continue
        gone += [record for record in part if record.version in numbers]
        kept.append(tuple([record for record in part if record.version not in numbers]))
    parts = tuple(part for part in kept if part)
    if sum(map(len, parts)) <= PART:
        return tuple(chain.from_iterable(parts)), tuple(gone)
    return History(parts[:-1], parts[-1]), tuple(gone)
