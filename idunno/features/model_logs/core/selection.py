"""Selects the lines of a model's log by a pattern, a time and a level.

Rule 1: an entry is selected as a whole. It is a traceback with the message before it, or a line
        with the indented ones after it. Other processes' lines may lie between them.
Rule 2: an entry may match only in a later response. Then its earlier lines come with that one.
Rule 3: the client does this. So it works with nodes of any release, and no node runs a pattern.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.times import iso_time
from idunno.features.model_logs.api import NO_PROCESS, ModelLogLine
from idunno.features.model_logs.core.errors import Error
from idunno.features.model_logs.core.finder import ErrorFinder, names_exception
from idunno.features.model_logs.core.levels import DEBUG, ERROR, INFO, LEVELS, WARNING, stated_level
from idunno.features.model_logs.core.lines import Line, Source

TITLE_S: Final = 1.0
"""An earlier print is not the message of the traceback that follows it."""
DAY_S: Final = 86_400
ENTRY_LINES_MAX: Final = 1_000
PROCESSES_MAX: Final = 1_000


@dataclass(frozen=True, slots=True)
class LogFilter:
    """What a reader wants of a log. Raises InvalidArgument."""

    pattern: str = ""
    ignore_case: bool = False
    since_ms: int | None = None
    level: str = ""
    last: int | None = None  # a number of lines

    def __post_init__(self) -> None:
        try:
            re.compile(self.pattern)
        except (re.error, OverflowError, RecursionError) as error:
            raise InvalidArgument(
                f"the pattern is no regular expression ({error}): put \\ before a special character"
            ) from None
        if self.level and self.level not in LEVELS:
            raise InvalidArgument(f"there is no level {self.level!r}: give one of {', '.join(LEVELS)}")
        if self.last is not None and self.last < 0:
            raise InvalidArgument(f"the number of lines is {self.last}: give 0 or more")

    @property
    def takes_all(self) -> bool:
        return not (self.pattern or self.level) and self.since_ms is None and self.last is None


@dataclass(slots=True, eq=False)
class _Row:
    number: int
    line: ModelLogLine
    is_sent: bool = False


@dataclass(slots=True, eq=False)
class _Entry:
    level: str
    is_error: bool = False  # the finder says which lines it has
    rows: list[_Row] = field(default_factory=list)
    checked: int = 0  # the number of rows that have been searched
    has_match: bool = False


class Selector:
    """Applies a filter, except for its `last`, to the consecutive responses of one log."""

    def __init__(self, wanted: LogFilter) -> None:
        self._search = re.compile(wanted.pattern, re.IGNORECASE if wanted.ignore_case else 0).search
        self._since = "" if wanted.since_ms is None else iso_time(wanted.since_ms)
        self._levels = LEVELS[LEVELS.index(wanted.level or DEBUG) :]
        self._processes: dict[tuple[str, int, int], _Process] = {}
        self._count = 0

    def select(self, lines: Iterable[ModelLogLine]) -> list[ModelLogLine]:
        reads = defaultdict[tuple[str, int, int, str], list[_Row]](list)  # a read's lines have one time
        for line in lines:
            self._count += 1
            reads[line.node, line.version, line.process, line.time].append(_Row(self._count, line))
        changed = {entry for rows in reads.values() for entry in self._entries_of(rows)}
        chosen = {row for entry in changed if self._is_wanted(entry) for row in entry.rows if not row.is_sent}
        for row in chosen:
            row.is_sent = True
        return [row.line for row in sorted(chosen, key=lambda row: row.number)]

    def _entries_of(self, rows: list[_Row]) -> list[_Entry]:
        first = rows[0].line
        if first.process == NO_PROCESS:
            return [_Entry(ERROR, rows=[row]) for row in rows]
        key = first.node, first.version, first.process
        process = self._processes[key] = self._processes.pop(key) if key in self._processes else _Process()
        if len(self._processes) > PROCESSES_MAX:
            del self._processes[next(iter(self._processes))]
        return process.read(rows)

    def _is_wanted(self, entry: _Entry) -> bool:
        if entry.level not in self._levels or entry.rows[-1].line.time < self._since:
            return False
        entry.has_match = entry.has_match or any(self._search(row.line.text) for row in entry.rows[entry.checked :])
        entry.checked = len(entry.rows)
        return entry.has_match


class _Process:
    """Divides the lines of one process into entries."""

    def __init__(self) -> None:
        self._finder = ErrorFinder()
        self._last: _Entry | None = None  # it has the last line
        self._error: _Entry | None = None  # it may get more lines, also after others

    def read(self, rows: list[_Row]) -> list[_Entry]:
        """The entries that the lines of one read begin or continue."""
        errors = self._finder.read(Line(row.number, Source(0, 0), row.line.text.encode()) for row in rows)
        begun = {error.at_us: error for error in errors}
        in_errors = {line.at_us for error in errors for line in error.lines if line.at_us > error.at_us}
        changed = []
        for row in rows:
            if row.number in begun:
                entry = self._error = self._begin_error(begun[row.number], row.line)
            elif row.number in in_errors and self._error is not None and len(self._error.rows) < ENTRY_LINES_MAX:
                entry = self._error
            elif self._last is not None and _continues(self._last, row.line):
                entry = self._last
            else:
                entry = _Entry(stated_level(row.line.text) or (ERROR if names_exception(row.line.text) else INFO))
            entry.rows.append(row)
            self._last = entry
            changed.append(entry)
        return changed

    def _begin_error(self, error: Error, first: ModelLogLine) -> _Entry:
        if error.category == "note":
            return _Entry(stated_level(first.text) or ERROR, is_error=True)
        before = self._last
        if before is None or not _is_title(before, first):
            return _Entry(ERROR, is_error=True)
        if before.is_error:  # its last line may end its own message, or be this one's
            return _Entry(ERROR, is_error=True, rows=before.rows[-1:])
        before.level, before.is_error = ERROR, True
        return before


def _continues(entry: _Entry, line: ModelLogLine) -> bool:
    last = entry.rows[-1].line
    if len(entry.rows) >= ENTRY_LINES_MAX:
        return False
    if entry.is_error and line.is_error and line.time == last.time:  # a response has ended within a message
        return not stated_level(line.text)
    return not line.text[:1].strip() and _seconds_between(last, line) <= TITLE_S


def _is_title(before: _Entry, first: ModelLogLine) -> bool:
    """Whether this entry is, or ends with, the message of the traceback that follows it."""
    last = before.rows[-1].line
    if before.is_error:
        is_own = len(before.rows) == 1 or names_exception(last.text) or last.text[:1] in ("", " ", "\t", "}")
        return not is_own and last.time == first.time
    if level := stated_level(before.rows[0].line.text):
        return level in (WARNING, ERROR) and not stated_level(first.text)  # a line of JSON has its own
    return before.level == ERROR or _seconds_between(last, first) <= TITLE_S


def _seconds_between(earlier: ModelLogLine, later: ModelLogLine) -> float:
    return (_second_of_day(later.time) - _second_of_day(earlier.time)) % DAY_S


def _second_of_day(time: str) -> float:
    hours, minutes, seconds = time.partition("T")[2].removesuffix("Z").split(":")
    return 3600 * int(hours) + 60 * int(minutes) + float(seconds)
