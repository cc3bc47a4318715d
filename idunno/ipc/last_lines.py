# The last lines that a child process has written, to say why it ended.
from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from idunno.base.text import one_line

KEPT: Final = 20
CHARACTERS_MAX: Final = 300
"""Of one line."""
SHOWN: Final = 600
"""Characters: an error in the log has at most 1,000."""


class LastLines:
    def __init__(self) -> None:
        self._lines: deque[str] = deque(maxlen=KEPT)

    async def read(self, output: asyncio.StreamReader) -> None:
        """Read to the end. Only the last lines are kept, because a model may print without end."""
        rest = ""
        while piece := await output.read(64 * 1024):
            *lines, rest = (rest + piece.decode("utf-8", "replace")).splitlines() or [""]
            self._lines.extend(one_line(line, characters_max=CHARACTERS_MAX) for line in lines[-KEPT:])
            if piece.endswith(b"\n"):
                self._lines.append(one_line(rest, characters_max=CHARACTERS_MAX))
                rest = ""
            rest = rest[-CHARACTERS_MAX:]
        if rest:
            self._lines.append(one_line(rest, characters_max=CHARACTERS_MAX))

    def newest(self) -> str:
        return next(filter(None, reversed(self._lines)), "")

    def last(self, after: str = "") -> str:
        """The newest characters, in one line. If some lines begin with `after`, those before are
        left out."""
        first = next((at for at, line in enumerate(self._lines) if line.startswith(after)), 0)
        return " | ".join(line.removeprefix(after) for line in list(self._lines)[first:] if line)[-SHOWN:]
