# The last lines that a child process has written, which may show why it ended.
from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.text import one_line
from idunno.ipc.masking import Mask

READ_BYTES: Final = 64 * 1024
LINES_MAX: Final = 20
LINE_CHARS_MAX: Final = 300
SHOWN_CHARS_MAX: Final = 600
"""The limit on the characters returned by `last`: an error in the log has at most 1,000."""


class MaskedOutput:
    """The output of a process, in which `mask` also finds what is split between two reads."""

    def __init__(self, read: Callable[[int], Awaitable[bytes]]) -> None:
        self.mask, self._read, self._held = Mask(), read, b""

    async def read(self, size: int) -> bytes:
        while piece := await self._read(size):
            if not self.mask.forms:
                return piece
            # Secrets of many lines would stall the node's loop.
            text = await asyncio.to_thread(self.mask.text, (self._held + piece).decode(errors="surrogateescape"))
            data = text.encode(errors="surrogateescape")
            end = max(data.rfind(b"\n") + 1, len(data) - 4 * len(self.mask.forms[0]))  # 4: bytes of a character
            self._held = data[end:]
            if end:
                return data[:end]
        rest, self._held = self._held, b""
        return rest


class LastLines:
    def __init__(self) -> None:
        self._lines: deque[str] = deque(maxlen=LINES_MAX)
        self.on_lines: Callable[[list[str]], None] | None = None
        """It gets all lines, uncut."""
        self.is_frozen = False
        """Further lines do not replace those that are kept."""

    async def read(self, output: asyncio.StreamReader | MaskedOutput) -> None:
        """Read to the end. Only the last lines are kept, because a model may print without end."""
        rest = b""
        while piece := await output.read(READ_BYTES):
            lines = (rest + piece).splitlines()
            rest = b"" if piece.endswith((b"\n", b"\r")) or len(lines[-1]) > READ_BYTES else lines.pop()
            self._add(lines)
        self._add(rest.splitlines())

    def _add(self, contents: list[bytes]) -> None:
        lines = [one.decode(errors="replace") for one in contents]
        if not self.is_frozen:
            self._lines.extend(lines)
        if lines and self.on_lines is not None:
            self.on_lines(lines)

    def clear(self) -> None:
        self._lines.clear()

    def newest(self) -> str:
        return next(filter(None, reversed(self._printable())), "")

    def last(self, after: str = "") -> str:
        """The newest characters, in one line. If some lines begin with `after`, those before are
        left out."""
        lines = self._printable()
        first = next((at for at, line in enumerate(lines) if line.startswith(after)), 0)
        return " | ".join(line.removeprefix(after) for line in lines[first:] if line)[-SHOWN_CHARS_MAX:]

    def _printable(self) -> list[str]:
        """Made on demand, since an app may print in every request."""
        return [one_line(line, characters_max=LINE_CHARS_MAX) for line in self._lines]
