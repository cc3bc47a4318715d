"""The rows of an application's task, and how they become its output."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, groupby
from typing import Any, NamedTuple, TypeAlias

import msgspec
import numpy as np
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.formats import typed_cells
from idunno.formats.values import Values, as_columns, as_list, concatenate, take
from idunno.inputs.common.rows import Array, Bad
from idunno.ipc.control import Direct, Direction
from idunno.jobs.datasets.notes import CountedNotes, Notes
from idunno.jobs.datasets.pieces import Scoring
from idunno.jobs.pipeline import common_labels
from idunno.models import options, results
from idunno.models.results import Block
from idunno.runner.encoders.blocks import output_columns
from idunno.runner.interface.model import Results
from idunno.runner.jobs.task_output import TaskOutput

Blocks: TypeAlias = Iterator[tuple[Block, Results]]
"""The blocks of a task without their outputs, each with the results of its rows."""


class StageOutputs(NamedTuple):
    """The outputs of some rows of a task."""

    rows: Array  # their positions, ascending
    values: Values

    @staticmethod
    def joined(parts: Sequence[StageOutputs]) -> StageOutputs:
        if len(parts) < 2:
            return parts[0] if parts else StageOutputs(np.arange(0), [])
        rows = np.concatenate([part.rows for part in parts])
        order = np.argsort(rows, kind="stable")
        return StageOutputs(rows[order], take(concatenate([part.values for part in parts]), order))

    def of(self, rows: Array) -> Values:
        """The outputs of some of its rows."""
        return self.values if len(rows) == len(self.rows) else take(self.values, np.searchsorted(self.rows, rows))


class TaskRows:
    """The errors, versions and kept columns of a task's rows. Only datasets import pyarrow."""

    def __init__(self, request: Direct) -> None:
        self._request = request
        span = request.split.piece.span if request.split else None
        self.first = request.first + (span.first if span else 0)  # in its file
        self.count = request.last - request.first
        self.errors: dict[int, str] = {}
        self.versions = np.zeros(self.count, np.int64)  # of the last model that each row went to
        self._is_good = np.ones(self.count, bool)
        self._notes: CountedNotes = []
        self._kept: list[Block] = []
        self._file_rows: list[int | str] = []  # as in TaskResult
        self._dropped_errors = 0  # of rows whose file has failed

    def good(self, rows: Array) -> Array:
        """Those of the rows that have no error."""
        return rows[self._is_good[rows]] if self.errors else rows

    def fail(self, row: int, error: str) -> None:
        self.errors[int(row)] = error
        self._is_good[row] = False

    def keep_columns_of(self, blocks: Sequence[Block]) -> None:
        """The first call has the ids and kept columns of all rows, even of those that it skips."""
        self._kept = self._kept or [replace(block, outputs=[], errors={}) for block in blocks]

    def finish(self, outputs: StageOutputs) -> Direction:
        """Write the task's output. Raises ModelFailed, InvalidArgument, OSError."""
        request, blocks = self._request, self._blocks(outputs)
        done = Direction(0, None, len(self.errors), self.errors[min(self.errors)] if self.errors else "")
        if request.split is not None and request.is_sample:
            return replace(done, form=_sampled_form(request.split, blocks))
        with TaskOutput(request.out_path, inline=0) as out:
            for content in self._encoded(blocks):
                out.write(content)
        errors = done.errors - self._dropped_errors
        return replace(done, size=out.size, errors=errors, notes=self._notes, file_rows=self._file_rows)

    def _encoded(self, blocks: Blocks) -> Iterator[bytes]:
        if (split := self._request.split) is None:
            return self._stored(blocks)
        return self._group_part(split, blocks) if split.piece.is_table_group else self._part(split, blocks)

    def _blocks(self, outputs: StageOutputs) -> Blocks:
        first = 0
        for kept in self._kept:
            last = first + kept.count
            start, stop = np.searchsorted(outputs.rows, (first, last))
            columns = as_columns(_as_result(take(outputs.values, slice(start, stop)))) if start < stop else {}
            errors = {at: self.errors[first + at] for at in np.flatnonzero(~self._is_good[first:last]).tolist()}
            found = Results(columns, {at: Bad(error) for at, error in errors.items()})
            yield replace(kept, first=self.first + first, errors=errors), found
            first = last

    def _stored(self, blocks: Blocks) -> Iterator[bytes]:
        whole = (replace(block, outputs=output_columns(found.columns)) for block, found in blocks)
        if options.decode(self._request.options).columnar:
            yield results.MAGIC
            yield from map(results.encode, whole)
        else:
            yield from (lines for block in whole for lines in results.lines(block))

    def _part(self, scoring: Scoring, blocks: Blocks) -> Iterator[bytes]:
        from idunno.runner.datasets.parts import PartEncoder

        encoder = PartEncoder(scoring, self._labels())
        for block, found in blocks:
            ids, at = block.ids or range(block.first, block.first + block.count), block.first - self.first
            yield from encoder.add(at, ids, found, self._kept_table(block), self.versions[at : at + block.count])
        yield from encoder.finish()
        encoder.check_some_fit(self.count)
        self._notes = encoder.notes.counted()

    def _group_part(self, scoring: Scoring, blocks: Blocks) -> Iterator[bytes]:
        """The part of several tables, without those that do not fit. No block has rows of two."""
        from idunno.runner.datasets.parts import PartRows, PartWriter

        piece, part, notes = scoring.piece, PartRows(scoring, self._labels()), Notes()
        writer, starts = PartWriter(scoring, part), [0, *accumulate(piece.file_rows)]
        self._file_rows = [piece.left_out.get(at, count) for at, count in enumerate(piece.file_rows)]
        for at, of_file in groupby(blocks, lambda pair: bisect_right(starts, pair[0].first) - 1):
            own, rows, tables = part.of_file(piece.files[at][0]), range(starts[at], starts[at + 1]), []
            try:
                for block, found in of_file:
                    ids = range(block.first - rows.start, block.first - rows.start + block.count)
                    versions = self.versions[block.first : block.first + block.count]
                    tables.append(own.table(ids, found, self._kept_table(block), versions))
                    writer.check(tables[-1])
                own.check_some_fit(len(rows))
            except InvalidArgument as error:
                self._file_rows[at] = str(error)
                self._dropped_errors += sum(row in self.errors for row in rows)
                continue
            notes.extend(own.notes.counted())
            yield from (content for table in tables for content in writer.add(table))
        yield from writer.finish(notes)
        self._notes = notes.counted()

    def _labels(self) -> Sequence[str]:
        pipeline = self._request.pipeline
        signatures = dict(zip(pipeline.steps, self._request.signatures, strict=True))
        return common_labels(signatures[step] for step in pipeline.labelling)

    def _kept_table(self, block: Block) -> Any:
        """Raises ModelFailed."""
        import pyarrow as pa

        try:
            kept = pa.ipc.open_stream(block.kept).read_all() if block.kept else pa.table({})
            kept.validate(full=True)
        except (pa.ArrowException, OSError) as error:
            where = self._request.pipeline.where(1)
            raise ModelFailed(f"{where}: the kept columns cannot be read: {error}") from error
        return kept


def _as_result(values: Values) -> Values:
    """The last stage's outputs in the types that an application's results have: those of JSON,
    with 64-bit floats and infinities. NaN is a missing value, which has no type."""
    if isinstance(values, dict):
        return {key: _as_result(as_list(one) if isinstance(one, dict) else one) for key, one in values.items()}
    if isinstance(values, np.ndarray) and not np.isnan(values).all():
        return values.astype(np.float64, copy=False) if values.dtype.kind == "f" else values
    if isinstance(values, list) and set(map(type, values)) == {str}:
        return values
    data = typed_cells.encode_json(values)
    cells: list[Any] = typed_cells.with_nulls(values, mark=True) if b"null" in data else msgspec.json.decode(data)
    return cells


def _sampled_form(scoring: Scoring, blocks: Blocks) -> object:
    from idunno.formats import outputs
    from idunno.runner.datasets.parts import outputs_of, stored_form

    form = stored_form(scoring.types.outputs)
    for block, found in blocks:
        form = outputs.merge(form, outputs_of(block.count, found)[0])
    return form
