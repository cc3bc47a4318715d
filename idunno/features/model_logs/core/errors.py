"""The errors of a log, which are kept apart from its prints, and which of them stay.

Rule 1: an error stays or goes as a whole.
Rule 2: tracebacks, idunno's notes and failed requests each have their own room. Within it, the
        kinds take turns, so a flood of one kind displaces only repetitions.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import zip_longest
from typing import Final, Literal, NamedTuple
from zlib import crc32

from idunno.features.model_logs.core.lines import Line, size_of

type Category = Literal["traceback", "note", "request"]
type Kind = tuple[int, int, int]
"""Checksums of what an error has in common with others, from the coarsest to the finest."""

KEPT_BYTES: Final[Mapping[Category, int]] = {"traceback": 1024 * 1024, "note": 256 * 1024, "request": 256 * 1024}
"""For each model: about 50 tracebacks through a web framework, and 800 requests."""
TRIMMED_SHARE: Final = 0.75
"""What is left of a full room. Choosing takes too long to do it for each new error."""
_WORD_WITH_DIGIT: Final = re.compile(rb"(?<![\w-])[A-Za-z_-]*\d[\w-]*")


class Error(NamedTuple):
    """A traceback, a note of idunno on a process, or a failed request."""

    at_us: int  # identifies it on its node
    category: Category
    kind: Kind
    lines: list[Line]
    node: str = ""  # only where the errors of several nodes meet

    @property
    def version(self) -> int:
        return self.lines[0].source.version


def kind_of(coarse: bytes, finer: bytes, finest: bytes) -> Kind:
    return crc32(coarse), crc32(finer), crc32(finest)


def without_ids(text: bytes) -> bytes:
    """The text without numbers, UUIDs and the like, in which repetitions of an error differ."""
    return _WORD_WITH_DIGIT.sub(b"", text)


def most_varied(errors: Iterable[Error], rooms: Mapping[Category, int]) -> list[Error]:
    """The errors that fit into the rooms: as many kinds as possible, and the newest of each."""
    newest_first = sorted(errors, key=lambda error: -error.at_us)
    chosen = []
    for category, room in rooms.items():
        left = room
        for error in _in_turns([one for one in newest_first if one.category == category]):
            if (size := size_of(error.lines)) <= left:
                chosen.append(error)
                left -= size
    return chosen


def _in_turns(errors: list[Error], level: int = 0) -> list[Error]:
    """The first error of each kind, then the second of each, and so on."""
    if len(errors) <= 1 or level == len(errors[0].kind):
        return errors
    groups = defaultdict[int, list[Error]](list)
    for error in errors:
        groups[error.kind[level]].append(error)
    turns = zip_longest(*(_in_turns(group, level + 1) for group in groups.values()))
    return [error for turn in turns for error in turn if error is not None]


class Errors:
    """The errors of one model on one node."""

    def __init__(self) -> None:
        self._errors: dict[int, Error] = {}
        self._sizes = Counter[Category]()

    def __iter__(self) -> Iterator[Error]:
        return iter(self._errors.values())

    @property
    def size(self) -> int:
        return self._sizes.total()

    def put(self, error: Error) -> None:
        """Add an error, or replace its beginning."""
        if error.at_us in self._errors:
            self._remove(self._errors[error.at_us])
        self._errors[error.at_us] = error
        self._sizes[error.category] += size_of(error.lines)
        if self._sizes[error.category] > KEPT_BYTES[error.category]:
            self._trim(error.category)

    def shrink(self) -> None:
        """Give up a part of the largest category."""
        self._trim(max(self._sizes, key=self._sizes.__getitem__))

    def _trim(self, category: Category) -> None:
        room = int(TRIMMED_SHARE * min(self._sizes[category], KEPT_BYTES[category]))
        staying = {error.at_us for error in most_varied(self, {category: room})}
        for error in list(self):
            if error.category == category and error.at_us not in staying:
                self._remove(error)

    def _remove(self, error: Error) -> None:
        del self._errors[error.at_us]
        self._sizes[error.category] -= size_of(error.lines)
