"""Chooses the lines of a response: first on each node, and then among those of all nodes.

A *digest* has the newest lines and the most varied errors. A *page* has the oldest lines after a
cursor, so that a client can read all that is kept.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Mapping
from itertools import repeat
from typing import Final, NamedTuple

import msgspec

from idunno.base.ids import NodeId
from idunno.base.text import escaped
from idunno.base.times import iso_time
from idunno.features.model_logs.api import ModelLog, ModelLogLine
from idunno.features.model_logs.core.buffers import MODEL_BYTES_MAX
from idunno.features.model_logs.core.errors import Category, Error, Kind, most_varied
from idunno.features.model_logs.core.finder import COLOURS
from idunno.features.model_logs.core.lines import Line

DIGEST_BYTES: Final[Mapping[Category, int]] = {"traceback": 288 * 1024, "note": 64 * 1024, "request": 64 * 1024}
"""With MODEL_BYTES_MAX, they fit into a frame."""


class ErrorLines(NamedTuple):
    """The lines of a response that are one error."""

    category: Category
    kind: Kind
    times_us: list[int]


class NodeLines(msgspec.Struct, frozen=True):
    """A node's digest or page."""

    lines: list[Line]
    truncated: bool
    errors: list[ErrorLines] = []
    has_more: bool = False
    traceback_us: int = 0  # of its newest one, also before the cursor


def node_digest(lines: Iterable[Line], errors: list[Error], after_us: int, *, truncated: bool) -> NodeLines:
    later = _later(lines, errors, after_us)
    new_errors = [error for error in errors if error.lines[-1].at_us > after_us]
    newest = _fitting(reversed(later), MODEL_BYTES_MAX)
    chosen = _later(newest, most_varied(new_errors, DIGEST_BYTES), after_us)
    return NodeLines(
        chosen, truncated or len(chosen) < len(later), _marks(new_errors, chosen), traceback_us=_traceback_us(errors)
    )


def node_page(lines: Iterable[Line], errors: list[Error], after_us: int, room: int, *, truncated: bool) -> NodeLines:
    """`lines` must have no gap within `room`."""
    later = _later(lines, errors, after_us)
    chosen = list(_fitting(later, room))
    return NodeLines(chosen, truncated, _marks(errors, chosen), len(chosen) < len(later), _traceback_us(errors))


def _traceback_us(errors: list[Error]) -> int:
    return max((error.lines[-1].at_us for error in errors if error.category == "traceback"), default=0)


def _later(lines: Iterable[Line], errors: list[Error], after_us: int) -> list[Line]:
    """Each line once, in order."""
    by_time = {line.at_us: line for error in errors for line in error.lines}
    by_time.update((line.at_us, line) for line in lines)
    return [by_time[at_us] for at_us in sorted(by_time) if at_us > after_us]


def _fitting(lines: Iterable[Line], room: int) -> Iterator[Line]:
    for line in lines:
        room -= line.size
        if room < 0:
            return
        yield line


def _marks(errors: list[Error], lines: list[Line]) -> list[ErrorLines]:
    sent = {line.at_us for line in lines}
    marks = []
    for error in errors:
        if times_us := [line.at_us for line in error.lines if line.at_us in sent]:
            marks.append(ErrorLines(error.category, error.kind, times_us))
    return marks


class Merger:
    """Merges the responses of nodes. Versions before `first_version` are left out, because they
    may be a former owner's."""

    def __init__(self, sent: Mapping[NodeId, NodeLines], names: Mapping[NodeId, str], first_version: int) -> None:
        self._sent = {str(node): one for node, one in sent.items()}
        self._names = {str(node): name for node, name in names.items()}
        self._first_version = first_version
        self._truncated = any(one.truncated for one in sent.values())

    def digest(self) -> ModelLog:
        chosen = {(line, error.node) for error in most_varied(self._errors(), DIGEST_BYTES) for line in error.lines}
        room = MODEL_BYTES_MAX
        by_node = (zip(reversed(one.lines), repeat(node)) for node, one in self._sent.items())
        for line, node in heapq.merge(*by_node, reverse=True):
            shown = _printable(line)
            room -= shown.size
            if room < 0:
                break
            chosen.add((shown, node))
        cursor = {node: one.lines[-1].at_us for node, one in self._sent.items() if one.lines}
        is_cut = len(chosen) < sum(len(one.lines) for one in self._sent.values())
        return ModelLog(self._shown(sorted(chosen)), cursor, self._truncated or is_cut)

    def page(self) -> ModelLog:
        chosen, cursor = [], {}
        room, has_more = MODEL_BYTES_MAX, False
        by_node = (zip(one.lines, repeat(node)) for node, one in self._sent.items())
        for line, node in heapq.merge(*by_node):
            shown = _printable(line)
            chosen.append((shown, node))
            cursor[node] = line.at_us
            room -= shown.size
            # That node's next line may be older than those that remain here.
            is_end_of_page = self._sent[node].has_more and line is self._sent[node].lines[-1]
            if room < 0 or is_end_of_page:
                has_more = True
                break
        return ModelLog(self._shown(chosen), cursor, self._truncated, has_more=has_more)

    def _errors(self) -> Iterator[Error]:
        for node, one in self._sent.items():
            by_time = {line.at_us: line for line in one.lines}
            for category, kind, times_us in one.errors:
                yield Error(times_us[0], category, kind, [_printable(by_time[at_us]) for at_us in times_us], node)

    def _shown(self, lines: Iterable[tuple[Line, str]]) -> list[ModelLogLine]:
        in_errors = {node: {at for error in one.errors for at in error.times_us} for node, one in self._sent.items()}
        return [
            ModelLogLine(iso_time(at_us // 1000), self._names[node], *source, text.decode(), at_us in in_errors[node])
            for (at_us, source, text), node in lines
            if source.version >= self._first_version
        ]


def _printable(line: Line) -> Line:
    text = escaped(COLOURS.sub(b"", line.text).decode(errors="ignore"))
    return Line(line.at_us, line.source, text.encode())
