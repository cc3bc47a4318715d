# A sorted set of names, in which an insert is as fast at a million names as at a thousand.
#
# Rule 1: The names are in parts, each a sorted list: the leaves of a B+-tree below a root that is
#         one list. In a single sorted list, each new name moves half of all others: 0.2 ms at a
#         million.
# Rule 2: Part i holds the names from border i up to border i + 1. A border stays when its name is
#         removed. A part is removed with its last name.
from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import chain
from typing import Final

from idunno.coordinator.tables.in_slices import in_order

PART_MAX: Final = 512
"""A larger part is cut in two. To move half of this many names takes as long as to find the
part."""


class OrderedNames:
    """Distinct names, sorted by their code points. They must not change during an iteration."""

    def __init__(self, names: list[str]) -> None:
        sorted_names = in_order(names)
        half = PART_MAX // 2  # leaves room for as many names again
        self._parts = [sorted_names[at : at + half] for at in range(0, len(sorted_names), half)] or [[]]
        self._borders = ["", *(part[0] for part in self._parts[1:])]

    def __iter__(self) -> Iterator[str]:
        return chain.from_iterable(self._parts)

    def add(self, name: str) -> None:
        """Add a name that is not there."""
        at = bisect_right(self._borders, name) - 1
        part = self._parts[at]
        insort(part, name)
        if len(part) > PART_MAX:
            half = PART_MAX // 2
            self._parts.insert(at + 1, part[half:])
            self._borders.insert(at + 1, part[half])
            del part[half:]

    def remove(self, name: str) -> None:
        """Remove a name that is there."""
        at = bisect_right(self._borders, name) - 1
        part = self._parts[at]
        del part[bisect_left(part, name)]
        if not part and len(self._parts) > 1:
            del self._parts[at], self._borders[at]
            self._borders[0] = ""

    def span(self, begin: str, end: str | None = None) -> Iterator[str]:
        """The names from `begin` on that are less than `end`."""
        first = bisect_right(self._borders, begin) - 1
        for at in range(first, len(self._parts)):
            part = self._parts[at]
            start = bisect_left(part, begin) if at == first else 0
            stop = len(part) if end is None else bisect_left(part, end)
            yield from part[start:stop]
            if stop < len(part):
                return

    def free(self) -> None:
        """Free the memory in steps (in_slices.py), when nothing uses these names any more."""
        while self._parts:
            self._parts.pop()
