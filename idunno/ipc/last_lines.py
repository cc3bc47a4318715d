# The last lines that a child process has written, which may show why it ended.
from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from idunno.base.text import one_line

LINES_MAX: Final = 20
LINE_CHARS_MAX: Final = 300
SHOWN_CHARS_MAX: Final = 600
"""The limit on the characters returned by `last`: an error in the log has at most 1,000."""


class LastLines:
    def __init__(self) -> None:
        self._lines: deque[str] = deque(maxlen=LINES_MAX)

    async def read(self, output: asyncio.StreamReader) -> None:
        """Read to the end. Only the last lines are kept, because a model may print without end."""
        rest = ""
        while piece := await output.read(64 * 1024):
            *lines, rest = (rest + piece.decode("utf-8", "replace")).splitlines() or [""]
            self._lines.extend(one_line(line, characters_max=LINE_CHARS_MAX) for line in lines[-LINES_MAX:])
            if piece.endswith(b"\n"):
                self._lines.append(one_line(rest, characters_max=LINE_CHARS_MAX))
                rest = ""
            rest = rest[-LINE_CHARS_MAX:]
        if rest:
            self._lines.append(one_line(rest, characters_max=LINE_CHARS_MAX))

    def clear(self) -> None:
        self._lines.clear()

    def newest(self) -> str:
        return next(filter(None, reversed(self._lines)), "")

    def last(self, after: str = "") -> str:
        """The newest characters, in one line. If some lines begin with `after`, those before are
        left out."""
        first = next((at for at, line in enumerate(self._lines) if line.startswith(after)), 0)
        return " | ".join(line.removeprefix(after) for line in list(self._lines)[first:] if line)[-SHOWN_CHARS_MAX:]
