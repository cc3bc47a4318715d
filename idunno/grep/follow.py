"""Finds the new lines in repeated searches of the logs (pure code)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

from idunno.base.times import iso_time
from idunno.grep.engine import time_of
from idunno.grep.messages import Line

OVERLAP_MS: Final = 120_000
"""How far a search reaches back before the last one: clocks differ, and nodes miss searches."""


class Follower:
    """The lines that were shown, by their text, because rotation changes their numbers."""

    def __init__(self, since_ms: int) -> None:
        self.since_ms = since_ms  # where the next search begins
        self._shown = Counter[tuple[str, str]]()

    def new(self, lines: Iterable[Line], began_ms: int, *, truncated: bool) -> list[Line]:
        """The lines of the search from `began_ms` that no earlier one had."""
        found = Counter[tuple[str, str]]()
        new = []
        for line in lines:
            key = line.node, line.text
            found[key] += 1
            if found[key] > self._shown[key]:
                new.append(line)
        if truncated:  # it has the oldest lines, so an overlap would only find those again
            self.since_ms = began_ms
        elif any(time_of(line.text.encode()) >= iso_time(began_ms - OVERLAP_MS) for line in new):
            # Without such a line, this machine's clock may be ahead of the nodes'.
            self.since_ms = max(self.since_ms, began_ms - OVERLAP_MS)
        since = iso_time(self.since_ms)
        shown = self._shown | found
        self._shown = Counter({key: count for key, count in shown.items() if time_of(key[1].encode()) >= since})
        return new
