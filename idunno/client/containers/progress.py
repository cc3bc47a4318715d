"""Tells the user how a long command of the engine proceeds."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from idunno.base.text import one_line

REMINDER_S: Final = 30.0
"""CI services end a job that prints nothing for minutes."""
LINE_CHARS: Final = 160
_STEP: Final = re.compile(r"(\[\d+/\d+\] )?(STEP|Step) \d|#\d+ \[[^]]*\d+/\d+\]|Copying blob|\w+: Pull complete")


@dataclass(frozen=True, slots=True)
class Progress:
    """Steps are notices. A terminal also shows the newest line, and a script gets reminders."""

    inform: Callable[[str], None]
    show_line: Callable[[str], None] | None = None

    @contextmanager
    def phase(self, what: str, masked: Callable[[str], str] = str) -> Iterator[Callable[[str], None]]:
        """Announce `what`, and yield the function that takes the engine's lines."""
        last = ""

        def on_line(line: str) -> None:
            nonlocal last
            last = one_line(masked(line), characters_max=LINE_CHARS)
            if _STEP.match(line):
                self.inform(f"  {last}")
            if self.show_line is not None:
                self.show_line(last)

        async def remind() -> None:
            waited_s = 0.0
            while self.show_line is None:
                await asyncio.sleep(REMINDER_S)
                waited_s += REMINDER_S
                self.inform(f"  after {waited_s:.0f} s: {last or what}")

        self.inform(what)
        on_line("")
        reminders = asyncio.create_task(remind())
        try:
            yield on_line
        finally:
            reminders.cancel()
            on_line("")
