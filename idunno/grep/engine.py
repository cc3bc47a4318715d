# The search itself, over the bytes of log files (pure code).
#
# Rule 1: the search gets files as iterables of bytes and yields lines in their order. It opens
#         nothing and reads no clock.
# Rule 2: memory is bounded. Only the first LINE_BYTES_MAX of a line are searched, a batch holds
#         about BATCH_BYTES_MAX, and the numbers and lengths in a query are checked.
# Rule 3: expressions are Python's `re` on bytes, one line at a time. They backtrack, so this code
#         never runs in a node's process: child.py runs it in a process that is killed at the
#         deadline.
# Rule 4: bytes have a case only in ASCII. So a pattern that ignores case and has other characters
#         is matched against decoded lines.
from __future__ import annotations

import re
import warnings
import zlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.times import iso_time
from idunno.grep.messages import Line, Query

PATTERN_CHARS_MAX: Final = 1_024
CONTEXT_LINES_MAX: Final = 100
LIMIT_MAX: Final = 100_000
NODES_MAX: Final = 1_000
LINE_BYTES_MAX: Final = 64 * 1024
"""Four times the longest line a node writes; the rest of a longer one is neither searched nor
delivered."""
BATCH_BYTES_MAX: Final = 128 * 1024
"""Half a frame, so that the rest of the message fits as well. Two batches keep a link busy."""
LINE_OVERHEAD_BYTES: Final = 64
"""The cost of a delivered line besides its text, so that many short lines are bounded too."""

LEVELS: Final = {"debug": 10, "info": 20, "warning": 30, "warn": 30, "error": 40, "critical": 50}
_Hits = Iterator[tuple[int, bytes, bool] | None]
"""Each line to deliver: its number, its text, and whether it is context. None ends a block."""

_IGNORES_CASE: Final = re.compile(r"\(\?[a-z]*i")  # for the whole pattern, or for a group
_META: Final = re.compile(r"[\\.^$*+?{}\[\]|()]")


class _Fields(msgspec.Struct):
    """The two fields of a log line that a query may filter by."""

    time: str = ""
    level: str = ""


_FIELDS: Final = msgspec.json.Decoder(_Fields)


class _Pattern(NamedTuple):
    """A compiled pattern."""

    search_line: Callable[[bytes], object]  # returns None if the line does not match
    literal: re.Pattern[bytes] | None  # plain text, for which whole blocks can be searched


class Found(msgspec.Struct):
    """The result of a search so far."""

    count: int = 0
    lines_skipped: int = 0
    truncated: bool = False
    problems: list[str] = msgspec.field(default_factory=list)


def check(query: Query) -> None:
    """Raises InvalidArgument for a query that must not go to any node. The error says where a
    pattern has a mistake."""
    if not 0 < len(query.pattern) <= PATTERN_CHARS_MAX:
        raise InvalidArgument(f"a pattern must have 1 to {PATTERN_CHARS_MAX} characters, not {len(query.pattern)}")
    if not (0 <= query.before <= CONTEXT_LINES_MAX and 0 <= query.after <= CONTEXT_LINES_MAX):
        raise InvalidArgument(
            f"context of {query.before} and {query.after} lines: 0 to {CONTEXT_LINES_MAX} are allowed"
        )
    if not 0 < query.limit <= LIMIT_MAX:
        raise InvalidArgument(f"a limit of {query.limit} lines from each node: 1 to {LIMIT_MAX} are allowed")
    if len(query.nodes) > NODES_MAX:
        raise InvalidArgument(f"{len(query.nodes)} nodes are specified: at most {NODES_MAX} are allowed")
    if len(query.files) > PATTERN_CHARS_MAX or not query.files.isprintable():
        raise InvalidArgument(f"a file pattern must have at most {PATTERN_CHARS_MAX} characters, all of them printable")
    if "**" in query.files:
        raise InvalidArgument("** is not supported in a file pattern: write one */ for each level of folders")
    if query.level and query.level.lower() not in LEVELS:
        raise InvalidArgument(f"{query.level[:40]!r} is not a level: use debug, info, warning, error or critical")
    if query.since_ms is not None and query.until_ms is not None and query.since_ms > query.until_ms:
        raise InvalidArgument("the time range is empty: it begins (since) after its end (until)")
    for time_ms in (query.since_ms, query.until_ms):
        if time_ms is not None and not 0 <= time_ms < 253_402_300_800_000:
            # The upper limit is the end of the year 9999.
            raise InvalidArgument(f"{time_ms} ms since 1970 is not a valid time")
    _compile(query)


def _compile(query: Query) -> _Pattern:
    flags = re.IGNORECASE if query.ignore_case else 0
    try:
        with warnings.catch_warnings():
            # Its warnings are about future versions of Python, and do not concern the user.
            warnings.simplefilter("ignore")
            # Compile the text first, so that the position in an error counts characters.
            for_text = re.compile(query.pattern, flags)
            encoded = query.pattern.encode()
            if not encoded.isascii() and (query.ignore_case or _IGNORES_CASE.search(query.pattern)):
                return _Pattern(lambda line: for_text.search(line.decode(errors="replace")), None)
            for_bytes = re.compile(encoded, flags)
            return _Pattern(for_bytes.search, for_bytes if is_literal(query.pattern) else None)
    except re.error as error:
        where = f" at character {error.pos + 1}" if error.pos is not None else ""
        raise InvalidArgument(
            f"pattern {query.pattern[:80]!r}: {error.msg}{where}; see `idunno grep --help`"
        ) from error
    except (RecursionError, OverflowError, UnicodeEncodeError) as error:
        raise InvalidArgument(f"pattern {query.pattern[:80]!r} cannot be compiled: {type(error).__name__}") from error


def is_literal(pattern: str) -> bool:
    """Whether the pattern is plain text. Then whole blocks can be searched at once."""
    return _META.search(pattern) is None and pattern.isprintable()


class Filter:
    """The time range and the level of a query."""

    def __init__(self, query: Query) -> None:
        self._since, self._until = _iso(query.since_ms), _iso(query.until_ms)
        self._level = LEVELS.get(query.level.lower(), 0)
        self.any = bool(self._since or self._until or self._level)

    def passes(self, line: bytes) -> bool:
        """Whether the line passes. If it is not JSON it has no time and no level, and never
        passes."""
        try:
            fields = _FIELDS.decode(line)
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
            return False
        # Strings such as "2026-01-01T12:00:00.123" sort as their times do.
        time = fields.time.removesuffix("Z")
        if (self._since or self._until) and not time:
            return False
        if self._since and time < self._since:
            return False
        if self._until and time > self._until:
            return False
        return LEVELS.get(fields.level.lower(), 0) >= self._level


def time_of(line: bytes) -> str:
    """The time of a line of a node's log; "" if it has none."""
    try:
        return _FIELDS.decode(line).time
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return ""


def _iso(time_ms: int | None) -> str:
    """A time as log lines have it, without the Z; "" for None."""
    return "" if time_ms is None else iso_time(time_ms).removesuffix("Z")


def whole_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """The same bytes, cut after line ends.

    Only the beginning of a line above LINE_BYTES_MAX is kept, and the search counts that line.
    """
    carry, dropping = b"", False
    for chunk in chunks:
        if dropping:
            end = chunk.find(b"\n")
            if end < 0:
                continue
            chunk, dropping = chunk[end + 1 :], False
        last = chunk.rfind(b"\n") + 1
        if last:
            yield carry + chunk[:last]
            carry = chunk[last:]
        else:
            carry += chunk
        if len(carry) > LINE_BYTES_MAX:
            # This is one byte too long, so that the search counts it.
            yield carry[: LINE_BYTES_MAX + 1] + b"\n"
            carry, dropping = b"", True
    if carry:
        yield carry + b"\n"


class Search:
    """One query over one node's files. Feed `file` with each file, oldest first; stop when
    `found.truncated`."""

    def __init__(self, query: Query, node: str, *, gone: bool = False) -> None:
        self.found = Found()
        self._query, self._node, self._gone = query, node, gone
        self._pattern = _compile(query)
        self._filter = Filter(query)

    def file(self, name: str, chunks: Iterable[bytes]) -> Iterator[list[Line]]:
        """Batches of lines of one file. A file that cannot be read to its end is named in
        `found.problems`."""
        query = self._query
        literal = None if query.invert or query.before or query.after else self._pattern.literal
        blocks = whole_lines(chunks)
        batch, batch_bytes = list[Line](), 0
        try:
            for hit in self._blocks(blocks, literal) if literal else self._lines(blocks):
                if hit is not None:
                    number, line, is_context = hit
                    batch.append(Line(self._node, name, number, line.decode(errors="replace"), is_context, self._gone))
                    batch_bytes += len(line) + LINE_OVERHEAD_BYTES
                if batch and (hit is None or batch_bytes >= BATCH_BYTES_MAX):
                    yield batch
                    batch, batch_bytes = [], 0
        except (OSError, EOFError, zlib.error) as error:  # gzip's own errors are of these three
            self.found.problems.append(f"{name}: {error}")
        if batch:
            yield batch

    def _blocks(self, blocks: Iterable[bytes], literal: re.Pattern[bytes]) -> _Hits:
        """Search for plain text in whole blocks, and look only at the lines that contain it."""
        found, number, search = self.found, 0, literal.search
        for block in blocks:
            at = counted = 0  # number is that of the last line that ends before `counted`
            while (match := search(block, at)) is not None:
                start = block.rfind(b"\n", 0, match.start()) + 1
                at = block.index(b"\n", match.start()) + 1
                if match.end() - start > LINE_BYTES_MAX:
                    continue  # the match ends beyond the part of the line that is searched
                line = block[start : min(at - 1, start + LINE_BYTES_MAX)]
                if self._filter.any and not self._filter.passes(line):
                    continue
                found.count += 1
                if self._query.count_only:
                    continue
                number += block.count(b"\n", counted, start)
                counted = start
                yield number + 1, line, False
                if found.count >= self._query.limit:
                    found.truncated = True
                    return
            if not self._query.count_only:
                number += block.count(b"\n", counted)
            found.lines_skipped += _too_long(block)
            yield None

    def _lines(self, blocks: Iterable[bytes]) -> _Hits:
        query, found, search = self._query, self.found, self._pattern.search_line
        before: deque[tuple[int, bytes]] = deque(maxlen=query.before)
        number, after = 0, 0
        for block in blocks:
            for line in block[:-1].split(b"\n"):
                number += 1
                if len(line) > LINE_BYTES_MAX:
                    found.lines_skipped += 1
                    line = line[:LINE_BYTES_MAX]
                if ((search(line) is None) != query.invert) or (self._filter.any and not self._filter.passes(line)):
                    if after:
                        after -= 1
                        yield number, line, True
                    elif query.before and not query.count_only:
                        before.append((number, line))
                    continue
                found.count += 1
                if query.count_only:
                    continue
                for earlier, text in before:
                    yield earlier, text, True
                before.clear()
                yield number, line, False
                after = query.after
                if found.count >= query.limit:
                    found.truncated = True
                    return
            yield None


def _too_long(block: bytes) -> int:
    """How many lines of the block are longer than LINE_BYTES_MAX.

    This is cheap: it looks for only one line end in so many bytes.
    """
    count, start = 0, 0
    while len(block) - start > LINE_BYTES_MAX + 1:
        end = block.rfind(b"\n", start, start + LINE_BYTES_MAX + 1)
        if end >= 0:
            start = end + 1
            continue
        count += 1
        start = block.index(b"\n", start) + 1
    return count


_LOG: Final = re.compile(r"(.+\.jsonl)(?:\.(\d{1,6})|-(\d[\d-]{0,30}))?(\.gz|\.bz2|\.xz|\.zst|\.lz4)?")


def log_order(name: str) -> tuple[str, bool, str, int] | None:
    """A key that sorts log files oldest first; None: not a log file.

    Logs that logrotate has named by a date ("node.jsonl-20261222.gz") come first, then those that a
    node has numbered ("node.jsonl.2", "node.jsonl.1"), then the current one.
    """
    match = _LOG.fullmatch(name)
    return (match[1], match[3] is None, match[3] or "", -int(match[2] or 0)) if match is not None else None
