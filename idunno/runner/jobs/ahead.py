"""Begins an engine's next rows while the last ones of a chunk run, so that its batch stays full.

Rule 1: at most one chunk is begun ahead: the task's next, or the first of the upcoming task.
Rule 2: it is only a guess. If another chunk runs next, it is cancelled.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from idunno.inputs.common.rows import Bad, Chunk
from idunno.ipc.control import Upcoming
from idunno.runner.batching.joining import join
from idunno.runner.interface.model import Results
from idunno.runner.interface.stepwise import JobRows

UNCLAIMED_S: Final = 10.0


class Place(NamedTuple):
    """All that decides the requests for some rows of a job."""

    path: str
    options: bytes
    plan: bytes
    rows: range


class BegunChunk(NamedTuple):
    """A chunk of a stepwise model, whose rows may be running."""

    place: Place
    chunk: Chunk
    rows: JobRows
    positions: list[int]  # of these rows in the chunk
    bad: dict[int, Bad]  # the others

    def results(self) -> Results:
        return join([(self.positions, self.rows.results())], errors=self.bad)


class Ahead:
    """The chunk that was begun early, if any. `upcoming` returns the agent's last announcement."""

    def __init__(self, upcoming: Callable[[], Upcoming | None] = lambda: None) -> None:
        self.upcoming = upcoming
        self.begun: BegunChunk | None = None
        self._unclaimed_s = 0.0  # since when no task has run

    def on_task_done(self, now_s: float) -> None:
        self._unclaimed_s = now_s

    def expire(self, now_s: float) -> None:
        """Call it between tasks: the announced one may be cancelled, or run elsewhere."""
        if self.begun is not None and now_s > self._unclaimed_s + UNCLAIMED_S:
            self.cancel()

    def take(self, place: Place) -> BegunChunk | None:
        if self.begun is not None and self.begun.place != place:
            self.cancel()
        begun, self.begun = self.begun, None
        return begun

    def cancel(self) -> None:
        if self.begun is not None:
            self.begun.rows.close()
            self.begun = None
