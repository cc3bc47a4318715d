# An insertion-ordered table that finds its oldest item in constant time.
#
# Rule 1: The table is a list of small tables, the oldest first. In one large table, removed items
#         leave holes at its front, and every search for the oldest item passes all of them: 1 ms a
#         search at half a million.
# Rule 2: A capture holds these small tables, not copies of their items. A small table is copied
#         when it is first changed after the capture.
from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final

import msgspec

from idunno.coordinator.tables.in_slices import free

PART_MAX: Final = 682
"""The number of items that fit a dict of 1,024 slots. Such a dict is copied in 3 us."""


class _Part(msgspec.Struct, gc=False, eq=False):
    # The garbage collector does not search this class, nor a table with a million references to it.
    number: int  # ascending
    captures: int  # the capture count when `items` was made; later captures refer to it
    items: dict[Any, Any]


class InsertionOrdered[K, V]:
    """A dict that iterates over its keys, the oldest first. It must not change meanwhile."""

    def __init__(self, items: Iterable[tuple[K, V]] = ()) -> None:
        self._part_of: dict[K, _Part] = {}
        self._parts: list[_Part] = []  # sorted by number
        self._captures = 0
        for key, value in items:
            self[key] = value

    def __len__(self) -> int:
        return len(self._part_of)

    def __contains__(self, key: K) -> bool:
        return key in self._part_of

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(part.items for part in self._parts)

    def values(self) -> Iterator[V]:
        return chain.from_iterable(part.items.values() for part in self._parts)

    def items(self) -> Iterator[tuple[K, V]]:
        return chain.from_iterable(part.items.items() for part in self._parts)

    def __getitem__(self, key: K) -> V:
        value: V = self._part_of[key].items[key]
        return value

    def get(self, key: K) -> V | None:
        part = self._part_of.get(key)
        return part.items[key] if part is not None else None

    def behind(self, key: Any) -> Iterator[V]:
        """The values whose keys are greater than `key`. This works only if new keys always rise."""
        first = max(0, bisect_right(self._parts, key, key=lambda part: next(iter(part.items))) - 1)
        for part in islice(self._parts, first, None):
            for other, value in part.items.items():
                if other > key:
                    yield value

    def __setitem__(self, key: K, value: V) -> None:
        """A new key is the youngest. A key that is there already keeps its age."""
        part = self._part_of.get(key)
        if part is None:
            part = self._part_of[key] = self._last_part()
        self._writable(part)[key] = value

    def pop(self, key: K) -> V | None:
        part = self._part_of.pop(key, None)
        if part is None:
            return None
        items = self._writable(part)
        value: V = items.pop(key)
        if not items:
            del self._parts[bisect_left(self._parts, part.number, key=lambda part: part.number)]
        return value

    def oldest(self) -> K:
        """The oldest key. The table must not be empty."""
        key: K = next(iter(self._parts[0].items))
        return key

    def capture(self) -> list[dict[K, V]]:
        """All current items, the oldest first."""
        self._captures += 1
        return [part.items for part in self._parts]

    def free(self) -> None:
        """Free the memory in steps (in_slices.py), when nothing uses this table any more."""
        free(self._part_of)
        while self._parts:
            self._parts.pop()

    def _last_part(self) -> _Part:
        if not self._parts or len(self._parts[-1].items) >= PART_MAX:
            number = self._parts[-1].number + 1 if self._parts else 0
            self._parts.append(_Part(number, self._captures, {}))
        return self._parts[-1]

    def _writable(self, part: _Part) -> dict[K, V]:
        """The items of `part`, copied first if a capture refers to them."""
        if part.captures != self._captures:
            part.items, part.captures = part.items.copy(), self._captures
        return part.items
