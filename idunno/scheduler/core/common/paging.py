# Splits ordered lists that may not fit in one response into pages.
from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

PAGE_BYTES_MAX: Final = 256 * 1024
"""The limit for a page's rows, not counting the last: about 10 ms of the loop. A single row is much
smaller than the room that is left in a response."""


def page[R: msgspec.Struct](rows: Iterable[R]) -> tuple[list[R], bool]:
    """The first of `rows`, at least one if there is any, and whether there are more. Rows of later
    pages are not made."""
    found: list[R] = []
    left_bytes = PAGE_BYTES_MAX
    for row in rows:
        if left_bytes <= 0:
            return found, True
        left_bytes -= len(msgspec.msgpack.encode(row))
        found.append(row)
    return found, False
