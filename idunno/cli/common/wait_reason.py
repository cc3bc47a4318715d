# Tells a waiting user why the work stands still.
#
# Rule 1: on a terminal, the reason is shown below the progress bar for as long as it holds.
#         Elsewhere it is written once as a line on standard error, and again only when it has
#         changed.
from __future__ import annotations

from idunno.cli.common import render
from idunno.cli.common.running import note


class WaitReason:
    def __init__(self, bar: render.Bar | None = None) -> None:
        self._bar, self._seen, self._told = bar, object(), ""

    def heard(self, progress: object, reason: str) -> None:
        """Tell the reason if `progress` is the same as before: the work stands still."""
        stands = progress == self._seen and bool(reason)
        self._seen = progress
        line = f"no progress: {render.printable(reason)}" if stands else ""
        if self._bar is not None:
            self._bar.below(line)
        elif line and line != self._told:
            self._told = line
            note(line)
