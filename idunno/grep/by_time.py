# Merges the lines of several nodes by their times (pure code).
from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from idunno.grep.messages import Line

_TIME: Final = re.compile(r"(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d:\d\d)(?:[.,](\d+))?")
PREFIX_CHARACTERS: Final = 80
"""A line's time stands at its beginning. A later one is part of its text."""


def by_time(lines: Iterable[Line]) -> list[Line]:
    """The lines, oldest first. One without a time stays after the line before it in its file."""
    last: dict[tuple[str, str], tuple[str, ...]] = {}

    def time(line: Line) -> tuple[str, ...]:
        if found := _TIME.search(line.text, 0, PREFIX_CHARACTERS):
            last[line.node, line.file] = found.groups("")
        return last.get((line.node, line.file), ())

    return [line for _, line in sorted(((time(line), line) for line in lines), key=lambda pair: pair[0])]
