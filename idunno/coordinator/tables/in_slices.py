# Processes millions of items in slices, so that other threads are not blocked.
#
# Rule 1: One call into the interpreter's own code (a sort, the freeing of a table) holds the GIL
#         from beginning to end: half a second for a million names. So the work is done for a few
#         thousand at a time, with Python code in between.
from __future__ import annotations

from bisect import bisect_right
from typing import Any, Final

AT_ONCE: Final = 10_000
"""To sort this many names, or to free this many records, takes at most 5 ms."""


def in_order(names: list[str]) -> list[str]:
    """The names, sorted."""
    if len(names) <= AT_ONCE:
        return sorted(names)
    sample = sorted(names[:: max(1, len(names) // AT_ONCE)])
    # Aim for parts of two thirds of AT_ONCE, because some turn out larger.
    borders = sample[:: max(1, 2 * len(sample) * AT_ONCE // len(names) // 3)]
    parts: list[list[str]] = [[] for _ in range(len(borders) + 1)]
    for name in names:
        parts[bisect_right(borders, name)].append(name)
    found: list[str] = []
    for part in parts:
        found += in_order(part) if len(part) < len(names) else sorted(part)
    return found


def free(table: dict[Any, Any] | list[Any]) -> None:
    """Empty the table in steps."""
    if isinstance(table, dict):
        while table:
            table.popitem()
    else:
        while table:
            del table[-AT_ONCE:]
