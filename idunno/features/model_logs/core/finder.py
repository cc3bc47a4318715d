"""Finds tracebacks and idunno's notes in the output of a process.

Rule 1: a traceback may arrive in pieces, with the prints of other threads between them.
Rule 2: nothing marks the end of an exception's message. It is written at once, so the next lines
        of the same read count as part of it, up to one that states a level.
Rule 3: the stacks of other languages have no first line to know them by. They begin at a frame.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final
from zlib import crc32

from idunno.features.model_logs.core.errors import Category, Error, kind_of, without_ids
from idunno.features.model_logs.core.levels import stated_level
from idunno.features.model_logs.core.lines import OVERHEAD_BYTES, Line, size_of

ERROR_BYTES_MAX: Final = 180 * 1024
"""Some 650 lines. A longer error loses its middle."""
FIRST_LINES: Final = 20
"""Those before that middle."""
MESSAGE_BYTES: Final = 10 * 1024
"""Some 40 lines. They may be prints (rule 2), which must not fill the room of errors."""
STRAY_LINES_MAX: Final = 200
"""An error has ended after this many lines without a frame."""
SANDBOX_HINT: Final = "idunno: the sandbox refuses child processes, and connections without `--network PORT`"
_REFUSAL: Final = "[Errno 1] Operation not permitted"

COLOURS: Final = re.compile(rb"\x1b\[[0-9;]*m")
_TRACEBACK: Final = b"Traceback (most recent call last)"
_CRASHES: Final = (b"Fatal Python error", b"Stack (most recent call last)")
_NOTES: Final = (
    *(b"idunno ", b"idunno: ", b"info: idunno", b"warning: idunno"),
    *(b"warning: this process ", b"warning: the sandbox "),
)
"""A note that states no level is an error."""
_CHAINS: Final = (b"During handling of the above exception", b"The above exception was the direct cause")
_STACK_TITLES: Final = (b"was here:", b"(most recent call first):")
_FRAME: Final = re.compile(rb'File \\?"[^"]{1,500}", line \d+')
_IN_GROUP: Final = re.compile(rb" {2,}(?:\|(?: |$)|\+-)")
_EXCEPTION: Final = re.compile(rb"[ |]*([\w.<>]*(?:Error|Exception|Group|Exit|Interrupt))(?::|$)")
_OTHER_EXCEPTION: Final = re.compile(rb"((?:[\w<>]+\.)+\w+|[A-Z]+[a-z]\w*)(?::|$)")
"""A print may look the same."""
_OTHER_STACK: Final = re.compile(
    rb"\s+at \S.{0,500}(?:\)|:\d+|:line \d+)(?: \{| ~?\[.*\])?$"  # JavaScript, Java, C#
    rb"|\s+(?:from )?\S+:\d+:in "  # Ruby
    rb"|goroutine \d+ \[|Stack trace:$"  # Go, PHP
    rb"|\{.*\\n {4}at \S"  # JavaScript's, logged as JSON
)
_IN_OTHER_STACK: Final = re.compile(rb"\s|\}$|Caused by: |#\d+ |created by |[\w./*-]+\(.*\)$")


def names_exception(text: str) -> bool:
    """Whether a line begins as in `KeyError: 'age'`."""
    return _EXCEPTION.match(text.encode()) is not None


def with_hints(texts: Iterable[str]) -> Iterator[str]:
    """An app such as Flask's handles its exceptions itself, so only its log shows their cause."""
    for text in texts:
        yield text
        if _REFUSAL in text:
            yield SANDBOX_HINT


class ErrorFinder:
    """A reader of one process's output."""

    def __init__(self) -> None:
        self._open: _OpenError | None = None
        self._previous: Line | None = None

    def read(self, lines: Iterable[Line]) -> list[Error]:
        """The errors that the lines of one read begin or continue, each as far as it is known."""
        changed: dict[int, _OpenError] = {}
        for line in lines:
            text = COLOURS.sub(b"", line.text)
            if self._open is not None and self._open.has_ended:
                self._open = None
            if (category := self._begun_by(text)) is not None:
                # `logging` puts its message before the traceback.
                title = self._previous if category == "traceback" else None
                self._open = changed[line.at_us] = _OpenError(category, title, line, text)
            elif self._open is not None and self._open.take(line, text):
                changed[self._open.at_us] = self._open
            elif _OTHER_STACK.match(text):
                self._open = changed[line.at_us] = _OtherStack("traceback", self._previous, line, text)
            self._previous = line
        if self._open is not None:
            self._open.end_message()
        return [one.error() for one in changed.values()]

    def _begun_by(self, text: bytes) -> Category | None:
        if _TRACEBACK in text:
            continues = self._open is not None and (self._open.is_chained or _IN_GROUP.match(text))
            return None if continues else "traceback"
        if text.startswith(_CRASHES):
            return "traceback"
        if text.startswith(_NOTES) and text != SANDBOX_HINT.encode():
            return "note"
        return None


class _OpenError:
    """An error that may get more lines. `text` is always a line's text without colours."""

    def __init__(self, category: Category, title: Line | None, first: Line, text: bytes) -> None:
        self.at_us = first.at_us
        self.is_chained = False  # the next traceback belongs to it
        self._category: Category = category
        self._lines = [first] if title is None else [title, first]
        self._size = size_of(self._lines)
        self._skipped: list[Line] = []  # since the last line that it took
        self._strays = 0
        self._is_in_stack = self._lacks_exception = category == "traceback"
        self._message_bytes = MESSAGE_BYTES if category == "traceback" else 0  # that it still takes
        # A traceback that is logged as JSON has all its frames in this line.
        self._frames = crc32(b"".join(_FRAME.findall(text)))
        self._name = b" ".join(text.split()[:2]) if category == "note" else b""
        self._message = text

    @property
    def has_ended(self) -> bool:
        return self._strays >= STRAY_LINES_MAX

    def error(self) -> Error:
        place = b"%b %d" % (self._name, self._frames)
        kind = kind_of(place, without_ids(self._message), self._message)
        return Error(self.at_us, self._category, kind, list(self._lines))

    def end_message(self) -> None:
        self._message_bytes = 0

    def take(self, line: Line, text: bytes) -> bool:
        """Add the line, if it belongs to this error."""
        self._strays += 1
        if text.startswith(_CHAINS):
            self.is_chained = True
            self._extend(self._skipped)  # the rest of the message
        elif not (self._read_stack(text) or self._read_exception(text) or self._read_detail(text)):
            self._skipped.append(line)
            return False
        self._skipped = []
        self._extend([line])
        return True

    def _read_stack(self, text: bytes) -> bool:
        """Whether this is a stack's title or one of its frames."""
        if frame := _FRAME.search(text):
            self._frames = crc32(frame[0], self._frames)
        elif _TRACEBACK not in text and not text.endswith(_STACK_TITLES):
            return False
        self.is_chained, self._is_in_stack, self._strays = False, True, 0
        self._lacks_exception = self._category == "traceback"
        return True

    def _read_exception(self, text: bytes) -> bool:
        """Whether this names the exception of the last stack."""
        if not self._lacks_exception:
            return False
        found = _EXCEPTION.match(text)
        if found is not None:
            self._lacks_exception = False
        elif self._is_in_stack:
            found = _OTHER_EXCEPTION.match(text)
        if found is None:
            return False
        self._name, self._message = found[1], text
        self._is_in_stack, self._message_bytes = False, MESSAGE_BYTES
        return True

    def _read_detail(self, text: bytes) -> bool:
        """Whether this is a frame's code, or a part of a group or of a message."""
        is_code = self._is_in_stack and text.startswith((b"  ", "│".encode(), "╰".encode()))
        if is_code or _IN_GROUP.match(text) or (self.is_chained and not text):
            return True
        if self._message_bytes > 0 and stated_level(text.decode(errors="ignore")):
            self.end_message()
        self._message_bytes -= len(text) + OVERHEAD_BYTES
        return self._message_bytes >= 0

    def _extend(self, lines: list[Line]) -> None:
        self._lines += lines
        self._size += size_of(lines)
        while self._size > ERROR_BYTES_MAX:
            cut = self._lines[FIRST_LINES : FIRST_LINES + 2]
            mark = cut[0]._replace(text=b"[lines cut]")
            self._lines[FIRST_LINES : FIRST_LINES + 2] = [mark]
            self._size += mark.size - size_of(cut)


class _OtherStack(_OpenError):
    """The stack of a language other than Python. It ends at the first line that is not its own."""

    def error(self) -> Error:
        place, message = self._message, self._lines[0].text  # its first frame, and the line before
        return Error(self.at_us, self._category, kind_of(place, without_ids(message), message), list(self._lines))

    def take(self, line: Line, text: bytes) -> bool:
        if not _IN_OTHER_STACK.match(text):
            self._strays = STRAY_LINES_MAX
            return False
        self._extend([line])
        return True
