# The progress bar. render.py loads this only if there is a terminal.
from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator

from rich.console import Console, RenderableType
from rich.progress import (
    BarColumn,
    DownloadColumn,
    MofNCompleteColumn,
    Progress,
    ProgressColumn,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
    TransferSpeedColumn,
)
from rich.text import Text


class Bar(Progress):
    """A progress bar that is shown."""

    line = ""

    def get_renderables(self) -> Iterable[RenderableType]:
        yield from super().get_renderables()
        if self.line:
            yield Text(self.line, no_wrap=False, overflow="fold")

    def __call__(self, done: int, total: int) -> None:
        """`total` is 0 when it is unknown."""
        self.update(self.task_ids[0], completed=done, total=total or None)

    def phase(self, what: str) -> Callable[[int, int], None]:
        """The progress of one part of the work. Its first call restarts the bar under this name."""

        def show(done: int, total: int) -> None:
            if self.tasks[0].description != what:
                self.reset(self.task_ids[0], description=what)
            self(done, total)

        return show

    def below(self, text: str) -> None:
        """Show this line below the bar from now on; "" for none."""
        self.line = text


@contextlib.contextmanager
def drawn(what: str, *, in_bytes: bool, with_counts: bool = True) -> Iterator[Bar]:
    """Show a progress bar on standard error while the block runs."""
    counts: list[ProgressColumn] = [DownloadColumn(), TransferSpeedColumn()] if in_bytes else [MofNCompleteColumn()]
    times: list[ProgressColumn] = [TimeElapsedColumn(), TimeRemainingColumn()]
    numbers = [*counts, *times] if with_counts else [TimeElapsedColumn()]
    columns = [TextColumn("{task.description}", markup=False), BarColumn(), *numbers]
    # Only the terminal may wrap a note, which may have a command or code to paste.
    with Bar(*columns, console=Console(stderr=True, soft_wrap=True), transient=True) as bar:
        bar.add_task(what, total=None)
        yield bar
