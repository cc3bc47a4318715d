"""Copies a little of several input files, from which the model's process finds types and costs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container, Iterator, Sequence
from contextlib import AsyncExitStack
from itertools import islice
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import IdunnoError, InvalidArgument, Unavailable, from_code
from idunno.ipc.control import Sample, Sampled
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.pieces import GROUPED, Layout, Piece, Place, Span
from idunno.jobs.datasets.sizing import GROUP_FILES_MAX, SPLIT_BYTES, RowCost
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import Entry
from idunno.worker.datasets.source import SMALL_BYTES, Source

TABLES: Final = 8
FILES: Final = 36
"""Of those that are one row each; also the most tables that are tried."""
MEDIA_ROWS: Final = 1_000
"""The most rows of a column of media that are sampled in each table."""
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
    source: Source, inputs: Inputs, spec: DatasetSpec, failed: Container[str], run: RunSample
) -> tuple[Sampled, RowCost]:
    """The input's types and a row's cost. Raises the first file's error if none is of use."""
    first = list(islice(spread(inputs.files, failed), TABLES))
    is_plain = inputs.kind not in GROUPED and source.check_reference is None
    is_small = is_plain and all(0 < file.size <= SMALL_BYTES for file in first)
    if is_small and (result := await _sample_small(source, inputs, spec, first, run)):
        return result
    outages_max = OUTAGES_MAX - 1 if is_small else OUTAGES_MAX  # that attempt may have met one
    files, errors = spread(inputs.files, failed), list[IdunnoError]()
    while True:
        async with AsyncExitStack() as stack:
            copies = _Copies(source, inputs, stack)
            errors += await (
                copies.add_group(files) if inputs.kind in GROUPED else copies.add_tables(files, spec, outages_max)
            )
            if not copies.rows:
                raise errors[0] if errors else InvalidArgument(f"{spec.input} has no rows: check the URL")
            try:
                sampled = await run(Sample(copies.pieces, spec))
            except InvalidArgument as error:
                if len(errors) > 1:  # three samples are enough
                    raise
                errors.append(error)
                files = iter([*copies.without_rows, *files])
                continue
        file_bytes, fetched_bytes = (max(1, size) / copies.rows for size in (copies.file_bytes, copies.fetched_bytes))
        return sampled, RowCost(
            sampled.row_ns / 1e9, file_bytes, fetched_bytes + copies.referenced_bytes, sampled.output_bytes
        )


async def _sample_small(
    source: Source, inputs: Inputs, spec: DatasetSpec, files: Sequence[Entry], run: RunSample
) -> tuple[Sampled, RowCost] | None:
    """Sample whole tables while their rows are counted, which may first have to start a process.

    None: one is bad or empty. The usual sample then replaces it, or reports the error.
    """
    size = sum(file.size for file in files)
    pieces = {file: source.piece([file], inputs.partitions[folder_of(file.name)]) for file in files}
    async with AsyncExitStack() as stack:
        copies = _Copies(source, inputs, stack)
        try:
            for file, piece in pieces.items():
                await copies.add([file], piece)
        except IdunnoError:
            return None
        request = Sample(copies.pieces, spec)
        counts = (source.layout(file, piece, is_sample=True) for file, piece in pieces.items())
        sampled, *layouts = await asyncio.gather(run(request), *counts, return_exceptions=True)
    rows = [sum(layout.rows) if isinstance(layout, Layout) else 0 for layout in layouts]
    if not all(rows) or isinstance(sampled, InvalidArgument):
        return None
    if isinstance(sampled, BaseException):
        raise sampled
    assert isinstance(sampled, Sampled)
    return sampled, RowCost(sampled.row_ns / 1e9, size / sum(rows), size / sum(rows), sampled.output_bytes)


class _Copies:
    def __init__(self, source: Source, inputs: Inputs, stack: AsyncExitStack) -> None:
        self._source, self._inputs, self._stack = source, inputs, stack
        self._copied_bytes = 0
        self.pieces: list[tuple[str, Piece]] = []
        self.without_rows: list[Entry] = []  # only their footers were copied
        self.rows = self.file_bytes = self.fetched_bytes = 0  # of all that was counted
        self.referenced_bytes = 0  # of the file that a row names

    async def add_group(self, files: Iterator[Entry]) -> list[IdunnoError]:
        group = list(islice(files, 1))
        while sum(file.size for file in group) < BYTES and (more := next(files, None)) is not None:
            group.append(more)
        errors = []
        for chosen in filter(None, (group, group[::2], group[1::2])):  # one half lacks a bad file
            try:
                await self.add(chosen, self._source.piece(chosen, {}))
            except IdunnoError as error:  # the file's own task reports it
                errors.append(error)
            else:
                self.rows = len(chosen)
                self.file_bytes = self.fetched_bytes = sum(file.size for file in chosen)
                break
        return errors

    async def add_tables(self, files: Iterator[Entry], spec: DatasetSpec, outages_max: int) -> list[IdunnoError]:
        errors = []
        for file in files:
            piece = self._source.piece([file], self._inputs.partitions[folder_of(file.name)])
            try:
                layout = await self._source.layout(file, piece, is_sample=True)
                if any(layout.rows):
                    await self._add_table(file, piece, layout, spec)
            except IdunnoError as error:  # the file's own task reports it
                errors.append(from_code(error.code, f"{file.name}: {error}"))
                if sum(isinstance(one, Unavailable) for one in errors) == outages_max:
                    raise
            if len(self.pieces) == TABLES or (self._copied_bytes > BYTES and self._inputs.kind != "parquet"):
                break
        return errors

    async def _add_table(self, file: Entry, piece: Piece, layout: Layout, spec: DatasetSpec) -> None:
        blocks = len(layout.rows) if layout.text or spec.per_file else 1
        size = sum(layout.sizes[:blocks])
        span = None if spec.per_file else Span(0, sum(layout.rows[:blocks]), layout.text)
        if self._source.check_reference is not None:
            span = Span(0, min(MEDIA_ROWS, sum(layout.rows[:blocks])), layout.text)
        if self.pieces and self._inputs.kind == "parquet" and self._copied_bytes + size > BYTES:
            span, size = Span(0, 0), 0
            self.without_rows.append(file)
        await self.add([file], replace(piece, span=span))
        self._copied_bytes += size
        self.rows += sum(layout.rows)
        self.file_bytes += layout.text.end if layout.text else file.size
        self.fetched_bytes += sum(layout.sizes)
        if (referenced := self.pieces[-1][1].referenced) is not None and referenced.places:
            sizes = [place.size for place in referenced.places.values() if isinstance(place, Place)]
            self._copied_bytes += sum(sizes)
            # Each file takes requests, so a split has no more of them than a group of loose ones.
            self.referenced_bytes = max(
                self.referenced_bytes, sum(sizes) // max(1, len(sizes)), SPLIT_BYTES // GROUP_FILES_MAX
            )

    async def add(self, files: Sequence[Entry], piece: Piece) -> None:
        self.pieces.append(await self._stack.enter_async_context(self._source.local_copy(files, piece, is_sample=True)))
