# Prints the list of what needs attention.
from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from idunno.cli.common import render

if TYPE_CHECKING:
    from idunno.coordinator.api import Attention, StatusResponse


def lines(entries: Sequence[Attention]) -> Iterator[str]:
    """Three lines for each entry: what, why, and the next command."""
    for entry in entries:
        yield f"{entry.level:<11} {render.printable(entry.title)}"
        yield f"{'':<11} {render.printable(entry.why)}"
        yield f"{'':<11} next: {render.printable(entry.command)}"


def copies(status: StatusResponse) -> str:
    """Only a scheduler counts missing copies, so without one the count of 0 means nothing."""
    if status.scheduler is None:
        return "missing copies are not known"
    return f"{status.copies_missing} copies missing"
