# Lines of the nodes' logs as a page or a terminal shows them.
from __future__ import annotations

import heapq
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from idunno.grep.messages import Line

SHOWN: Final = 200
CHARACTERS_MAX: Final = 1_000
_TIME: Final = slice(len('{"time": "'), len('{"time": "2026-01-01T00:00:00.000Z'))


class ShownLine(msgspec.Struct, frozen=True):
    node: str
    time: str  # "": the line is not from a node's log
    level: str
    text: str
    gone: bool  # it is from the log copy of an unreachable node


def newest(lines: Iterable[Line]) -> list[ShownLine]:
    """The newest first."""
    found = map(readable, heapq.nlargest(SHOWN, lines, key=lambda line: (line.text[_TIME], line.line)))
    return [msgspec.structs.replace(line, text=line.text[:CHARACTERS_MAX]) for line in found]


def readable(line: Line) -> ShownLine:
    """A JSON line as its part, its text and its other fields."""
    try:
        fields = msgspec.json.decode(line.text, type=dict[str, Any])
    except msgspec.DecodeError, UnicodeError:  # it was truncated, or something else wrote it
        return ShownLine(line.node, "", "", line.text, line.gone)
    time, level, _, part, text = (str(fields.pop(name, "")) for name in ("time", "level", "node", "part", "text"))
    words = " ".join([f"{part}: {text}", *(f"{name}={value}" for name, value in fields.items())])
    return ShownLine(line.node, time, level, words, line.gone)
