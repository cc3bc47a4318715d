"""Tries the first rows of a web app's job, because only a job's plan can carry a note."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.base.text import join_notes
from idunno.ipc.control import TaskResult

SIZES: Final = (8, 64, 512)
"""Most apps give two outputs within the first. A classifier with a rare class needs more."""
STEP_US_MAX: Final = 2_000_000
"""The job waits meanwhile."""


async def note_on_outputs(
    run: Callable[[range], Awaitable[TaskResult]], count: int, cost_us: Callable[[int], float]
) -> str:
    """The model's note that lasts through ever more of the first of `count` rows, or ""."""
    note, tried = "", 1
    for size in SIZES:
        rows = min(size, count)
        while rows > tried and cost_us(rows) > STEP_US_MAX:
            rows //= 2
        if rows <= tried:
            break
        try:
            result = await run(range(rows))
        except ModelFailed:  # the tasks report it
            return ""
        if not result.notes:
            return ""
        note, tried = join_notes(*(one.text for one, _ in result.notes)), rows
    return note and f"at the start of the input, {note}"
