# Tells a waiting user why the work has stalled.
#
# Rule 1: on a terminal, the reason is shown below the progress bar for as long as it holds.
#         Elsewhere it is written once as a line on standard error, and again only when it has
#         changed.
from __future__ import annotations

from idunno.cli.common import render
from idunno.cli.common.running import note


class WaitReason:
    def __init__(self, bar: render.Bar | None = None) -> None:
        self._bar, self._seen, self._shown = bar, object(), ""

    def update(self, progress: object, reason: str) -> None:
        """Show the reason if `progress` has not changed since the last call."""
        stands = progress == self._seen and bool(reason)
        self._seen = progress
        line = f"no progress: {render.printable(reason)}" if stands else ""
        if self._bar is not None:
            self._bar.below(line)
        elif line and line != self._shown:
            self._shown = line
            note(line)
