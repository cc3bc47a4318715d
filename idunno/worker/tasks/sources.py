"""The part of a task that fetches its rows, or plans how the job's input is divided."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Final

from idunno.base.errors import InvalidArgument, RowsInteract
from idunno.ipc.control import EDGE_BYTES, RowCount, around
from idunno.jobs.datasets.delta import DeltaInput
from idunno.jobs.datasets.pieces import INTERACTING, Piece, Scoring
from idunno.models import plans
from idunno.scheduler.core.common.messages import DATASET_TASK_DONE, PLAN_DONE, DatasetTaskDone
from idunno.worker.datasets.plan import plan_run
from idunno.worker.datasets.run import Run
from idunno.worker.storage.cache import Part
from idunno.worker.tasks.scorers import Ranges, Scorer
from idunno.worker.tasks.session import InputFile
from idunno.worker.tasks.state import Report, TaskState

INDEXED_KINDS: Final = ("parquet", "npy")
"""Their headers or footers say where the rows are, so they can be planned without being fetched."""
SURVEY_BYTES_MIN: Final = 4 * EDGE_BYTES
"""The ends of a smaller input are in the same blocks as all the rest."""


class StoredInput:
    """An input in the store, whose blocks come through the worker's cache."""

    def __init__(self, state: TaskState, scorer: Scorer) -> None:
        self._state, self._lease, self._scorer = state, state.lease, scorer

    async def plan(self) -> Report:
        """Count the job's rows, and measure their cost."""
        lease, size = self._lease, self._lease.input_size
        async with AsyncExitStack() as pins:

            async def fetch_rows(count: RowCount, rows: range) -> None:
                await pins.enter_async_context(self._pinned(_ranges([count], rows)))

            ranges: Ranges = None
            if lease.input_kind in INDEXED_KINDS and size > SURVEY_BYTES_MIN:
                ends = await pins.enter_async_context(self._pinned([(0, EDGE_BYTES), (size - EDGE_BYTES, size)]))
                ranges = await self._scorer.survey(ends)  # only a model's process may parse an input
            file = await pins.enter_async_context(self._pinned(ranges))
            self._state.step("fetched")
            return PLAN_DONE, await self._scorer.plan(file, fetch_rows), b""

    def fetch(self) -> AbstractAsyncContextManager[InputFile]:
        """Hold a local file with the task's rows."""
        first, last = self._lease.first, self._lease.last
        rows = around(first, last) if self._state.has_neighbours else range(first, last)
        return self._pinned(_ranges(self._scorer.reader_counts(), rows))

    @asynccontextmanager
    async def _pinned(self, ranges: Ranges) -> AsyncIterator[InputFile]:
        lease, context = self._lease, self._state.context
        name = f"{lease.input_name} version {lease.input_version}"
        part = Part(f"input.{lease.input_kind}", name, lease.input_size, tuple(lease.input_blocks))
        pin = await context.cache.pin_input(part, ranges, is_plan=self._state.is_plan)
        try:
            yield InputFile(context.disk.local_path(pin.path), lease.input_kind, lease.options)
        finally:
            pin.release()


def _ranges(readers: Sequence[RowCount], rows: range) -> Ranges:
    """The bytes of the input that any of the readers needs for these rows."""
    ranges: list[tuple[int, int]] = []
    for count in readers:
        index = plans.decode(count.plan).index
        if index is None or (own := index.ranges(rows.start, rows.stop)) is None:
            return None
        ranges += own
    return list(dict.fromkeys(ranges))


class DatasetInput:
    """The files of a dataset, of which each task copies one split."""

    def __init__(self, state: TaskState, scorer: Scorer, run: Run) -> None:
        self._state, self._scorer, self._run = state, scorer, run

    async def plan(self) -> Report:
        """List and sample the files, and divide them into splits."""
        self._state.compute_without_slot()
        return (DATASET_TASK_DONE, DatasetTaskDone(await plan_run(self._run, self._scorer.sample)), b"")

    @asynccontextmanager
    async def fetch(self) -> AsyncIterator[InputFile]:
        """Hold a local copy of the task's split."""
        run = self._run
        plan, split = await run.split()
        if split.error:
            raise InvalidArgument(split.error)
        table = DeltaInput(plan.delta_schema, split.delta_files) if plan.delta_schema else None
        source = run.source(plan.folder, plan.kind, table, plan.padded)
        piece = source.piece(split.inputs, split.partition, split.span)
        async with source.local_copy(split.inputs, piece) as (path, piece):
            _check_referenced(piece, split.unread_max)
            scoring = Scoring(piece, run.spec, plan.types, run.lease.model_version)
            try:
                yield InputFile(path, piece.kind, run.options, scoring, plan.row_s)
            except RowsInteract as error:
                raise RowsInteract(INTERACTING) from error


def _check_referenced(piece: Piece, unread_max: int | None) -> None:
    """Raises InvalidArgument if files have expired whose results this split would replace."""
    errors = [one for one in piece.referenced.places.values() if isinstance(one, str)] if piece.referenced else []
    if unread_max is not None and len(errors) > unread_max:
        raise InvalidArgument(
            f"{len(errors):,} of the files that it names cannot be read, so its earlier results were kept (a row "
            f"{errors[0]}): restore those files, or choose another output"
        )
