"""Copies a little of several input files, from which the model's process finds types and costs."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Container, Iterator, Sequence
from contextlib import AsyncExitStack
from itertools import islice
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import IdunnoError, InvalidArgument, Unavailable, from_code
from idunno.ipc.control import Sample, Sampled
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.pieces import GROUPED, Layout, Piece, Span
from idunno.jobs.datasets.sizing import RowCost
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import Entry
from idunno.worker.datasets.source import Source

TABLES: Final = 8
FILES: Final = 36
"""Of those that are one row each; also the most tables that are tried."""
OUTAGES_MAX: Final = 3
"""After so many files, the store counts as down. Each has taken all its retries."""
BYTES: Final = 4 * 1024**2
"""Beyond the first file, rows are copied only up to here: all workers wait for this one link."""

RunSample = Callable[[Sample], Awaitable[Sampled]]


def spread(files: Sequence[Entry], failed: Container[str]) -> Iterator[Entry]:
    """The first, the last, the middle, the quarters and so on. Before them come two that have
    failed, since they may need wider types."""
    fractions = [0.0, 1.0, *(odd / 2**depth for depth in range(1, 7) for odd in range(1, 2**depth, 2))]
    places = list(dict.fromkeys(round(fraction * (len(files) - 1)) for fraction in fractions))
    suspects = islice((file for file in files if file.name in failed), 2)
    return islice(dict.fromkeys([*suspects, *(files[place] for place in places)]), FILES)


async def sample(
    source: Source,
    inputs: Inputs,
    spec: DatasetSpec,
    failed: Container[str],
    run: RunSample,
    hurried_rows: float = math.inf,
) -> tuple[Sampled, RowCost]:
    """The input's types and a row's cost. Raises the first file's error if none is of use.

    The Sample `is_hurried` if the input seems to have `hurried_rows`.
    """
    files, errors = spread(inputs.files, failed), list[IdunnoError]()
    while True:
        async with AsyncExitStack() as stack:
            copies = _Copies(source, inputs, stack)
            errors += await (copies.add_group(files) if inputs.kind in GROUPED else copies.add_tables(files, spec))
            if not copies.rows:
                raise errors[0] if errors else InvalidArgument(f"{spec.input} has no rows: check the URL")
            rows = copies.rows * sum(file.size for file in inputs.files) / max(1, copies.file_bytes)
            try:
                sampled = await run(Sample(copies.pieces, spec, is_hurried=rows >= hurried_rows))
            except InvalidArgument as error:
                if len(errors) > 1:  # three samples are enough
                    raise
                errors.append(error)
                files = iter([*copies.without_rows, *files])
                continue
        file_bytes, fetched_bytes = (max(1, size) / copies.rows for size in (copies.file_bytes, copies.fetched_bytes))
        return sampled, RowCost(sampled.row_ns / 1e9, file_bytes, fetched_bytes, sampled.output_bytes)


class _Copies:
    def __init__(self, source: Source, inputs: Inputs, stack: AsyncExitStack) -> None:
        self._source, self._inputs, self._stack = source, inputs, stack
        self._copied_bytes = 0
        self.pieces: list[tuple[str, Piece]] = []
        self.without_rows: list[Entry] = []  # only their footers were copied
        self.rows = self.file_bytes = self.fetched_bytes = 0  # of all that was counted

    async def add_group(self, files: Iterator[Entry]) -> list[IdunnoError]:
        group = list(islice(files, 1))
        while sum(file.size for file in group) < BYTES and (more := next(files, None)) is not None:
            group.append(more)
        errors = []
        for chosen in filter(None, (group, group[::2], group[1::2])):  # one half lacks a bad file
            try:
                await self._copy(chosen, self._source.piece(chosen, {}))
            except IdunnoError as error:  # the file's own task reports it
                errors.append(error)
            else:
                self.rows = len(chosen)
                self.file_bytes = self.fetched_bytes = sum(file.size for file in chosen)
                break
        return errors

    async def add_tables(self, files: Iterator[Entry], spec: DatasetSpec) -> list[IdunnoError]:
        errors = []
        for file in files:
            piece = self._source.piece([file], self._inputs.partitions[folder_of(file.name)])
            try:
                layout = await self._source.layout(file, piece, is_sample=True)
                if any(layout.rows):
                    await self._add_table(file, piece, layout, spec)
            except IdunnoError as error:  # the file's own task reports it
                errors.append(from_code(error.code, f"{file.name}: {error}"))
                if sum(isinstance(one, Unavailable) for one in errors) == OUTAGES_MAX:
                    raise
            if len(self.pieces) == TABLES or (self._copied_bytes > BYTES and self._inputs.kind != "parquet"):
                break
        return errors

    async def _add_table(self, file: Entry, piece: Piece, layout: Layout, spec: DatasetSpec) -> None:
        blocks = len(layout.rows) if layout.text or spec.per_file else 1
        size = sum(layout.sizes[:blocks])
        span = None if spec.per_file else Span(0, sum(layout.rows[:blocks]), layout.text)
        if self.pieces and self._inputs.kind == "parquet" and self._copied_bytes + size > BYTES:
            span, size = Span(0, 0), 0
            self.without_rows.append(file)
        await self._copy([file], replace(piece, span=span))
        self._copied_bytes += size
        self.rows += sum(layout.rows)
        self.file_bytes += layout.text.end if layout.text else file.size
        self.fetched_bytes += sum(layout.sizes)

    async def _copy(self, files: Sequence[Entry], piece: Piece) -> None:
        path = await self._stack.enter_async_context(self._source.scratch.file())
        await self._source.copy(files, piece, path)
        self.pieces.append((self._source.scratch.disk.local_path(path), piece))
