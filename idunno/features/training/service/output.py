# The buffered output of a running training.
from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from idunno.base.tasks import is_set_within
from idunno.base.text import one_line
from idunno.features.training.api import Printed
from idunno.ipc.last_lines import SHOWN_CHARS_MAX

KEPT_BYTES: Final = 500_000
"""The newest ones. They fit into one response."""


class OutputBuffer:
    def __init__(self, attempt: int) -> None:
        self._attempt, self._offset, self._text = attempt, 0, bytearray()
        self._more = asyncio.Event()
        self.reason = ""
        """Why the script is slow at the moment."""

    def add(self, text: bytes) -> None:
        self._text += text
        self._offset += max(0, len(self._text) - KEPT_BYTES)
        del self._text[:-KEPT_BYTES]
        self.wake()

    def say(self, line: str) -> None:
        """Add a line of idunno's own."""
        begins = b"\n" if self._text and not self._text.endswith(b"\n") else b""
        self.add(begins + f"idunno: {line}\n".encode())

    def wake(self) -> None:
        self._more.set()
        self._more = asyncio.Event()

    def whole(self) -> Printed:
        return Printed(self._attempt, self._offset, bytes(self._text))

    def last_lines(self, count: int = 3) -> str:
        lines = self._text[-4 * SHOWN_CHARS_MAX :].decode("utf-8", "replace").splitlines()
        said = [one_line(line) for line in lines if line.strip(" ^~") and not line.startswith("idunno: ")]
        return " | ".join(said[-count:])[-SHOWN_CHARS_MAX:]

    async def after(self, attempt: int, offset: int, wait_s: float) -> Printed:
        if attempt == self._attempt and offset >= self._offset + len(self._text):
            await is_set_within(self._more, wait_s)
        return msgspec.structs.replace(rest_of(self.whole(), attempt, offset), reason=self.reason)


def rest_of(printed: Printed, attempt: int, offset: int) -> Printed:
    """The output that a reader with `offset` bytes of that attempt is missing."""
    skipped = max(0, offset - printed.offset) if attempt == printed.attempt else 0
    return Printed(printed.attempt, printed.offset + skipped, printed.text[skipped:])
