"""The rows of an application's task, and how they become its output."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec
import numpy as np
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.inputs.common.rows import Bad
from idunno.ipc.control import Direct, Directed
from idunno.jobs.datasets.pieces import Scoring
from idunno.jobs.pipeline import common_labels
from idunno.models import options, results
from idunno.models.results import Block
from idunno.runner.interface.model import Results
from idunno.runner.jobs.task_output import TaskOutput


class TaskRows:
    """Only datasets need pyarrow, so it is imported for them."""

    def __init__(self, request: Direct) -> None:
        self._request = request
        span = request.split.piece.span if request.split else None
        self.first = request.first + (span.first if span else 0)  # in its file
        self.count = request.last - request.first
        self.errors: dict[int, str] = {}
        self.versions = np.zeros(self.count, np.int64)  # of the last model that each row went to
        self._kept: list[Block] = []

    def good(self, rows: Sequence[int]) -> list[int]:
        return [row for row in rows if row not in self.errors] if self.errors else list(rows)

    def keep_columns_of(self, blocks: Sequence[Block]) -> None:
        """The first call has the ids and kept columns of all rows, even of those that it skips."""
        self._kept = self._kept or [replace(block, outputs=[], errors={}) for block in blocks]

    def finish(self, outputs: Mapping[int, bytes]) -> Directed:
        """`outputs`: of the rows without an error. Raises ModelFailed, InvalidArgument, OSError."""
        request, blocks = self._request, self._blocks(outputs)
        done = Directed(0, None, len(self.errors), self.errors[min(self.errors)] if self.errors else "")
        if request.split is not None and request.is_sample:
            return replace(done, form=_sampled_form(request.split, blocks))
        with TaskOutput(request.out_path, inline=0) as out:
            for content in self._stored(blocks) if request.split is None else self._part(request.split, blocks):
                out.write(content)
        return replace(done, size=out.size)

    def _blocks(self, outputs: Mapping[int, bytes]) -> Iterator[Block]:
        first = 0
        for kept in self._kept:
            rows = range(first, first + kept.count)
            block = results.of_values(self.first + first, [outputs[row] for row in self.good(rows)])
            errors = {row - first: self.errors[row] for row in rows if row in self.errors}
            yield replace(kept, first=block.first, outputs=block.outputs, errors=errors)
            first = rows.stop

    def _stored(self, blocks: Iterator[Block]) -> Iterator[bytes]:
        if options.decode(self._request.options).columnar:
            yield results.MAGIC
            yield from map(results.encode, blocks)
        else:
            yield from (lines for block in blocks for lines in results.lines(block))

    def _part(self, scoring: Scoring, blocks: Iterator[Block]) -> Iterator[bytes]:
        import pyarrow as pa

        from idunno.runner.datasets.parts import PartEncoder

        pipeline = self._request.pipeline
        signatures = dict(zip(pipeline.steps, self._request.signatures, strict=True))
        encoder = PartEncoder(scoring, common_labels(signatures[step] for step in pipeline.labelling))
        for block in blocks:
            try:
                kept = pa.ipc.open_stream(block.kept).read_all() if block.kept else pa.table({})
                kept.validate(full=True)
            except (pa.ArrowException, OSError) as error:
                raise ModelFailed(f"{pipeline.where(1)}: the kept columns cannot be read: {error}") from error
            ids, at = block.ids or range(block.first, block.first + block.count), block.first - self.first
            yield from encoder.add(at, ids, _results(block), kept, self.versions[at : at + block.count])
        yield from encoder.finish()
        encoder.check_some_fit(self.count)


def _results(block: Block) -> Results:
    columns = {column.name: msgspec.json.decode(column.data) for column in block.outputs}
    return Results(columns, {at: Bad(error) for at, error in block.errors.items()})


def _sampled_form(scoring: Scoring, blocks: Iterator[Block]) -> object:
    from idunno.formats import outputs
    from idunno.runner.datasets.parts import outputs_of, stored_form

    form = stored_form(scoring.types.outputs)
    for block in blocks:
        form = outputs.merge(form, outputs_of(block.count, _results(block))[0])
    return form
