"""Whether the rows of a dataset may be split, and how a split is divided into calls."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise
from typing import Any, Final

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, RowsInteract
from idunno.formats.comparison import fails_spot_check
from idunno.inputs.common.rows import Budget, Chunk, RowId
from idunno.jobs.datasets.pieces import GROUPED
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models import parameters
from idunno.models.batching import BatchPolicy, Reason
from idunno.models.kinds import kind
from idunno.models.plans import Plan
from idunno.models.signature import RULES
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.datasets.reading import SplitReader
from idunno.runner.encoders.blocks import Encoder
from idunno.runner.interface.model import BatchRejected, Results
from idunno.runner.interface.outputs import json_rows
from idunno.runner.jobs import verdicts
from idunno.runner.jobs.chunks import run_chunk
from idunno.runner.jobs.sources import read_chunks
from idunno.runner.jobs.tasks import Task

HEAD_ROWS: Final = 7
SPOT_ROWS: Final = 3


def checked(model: BatchedModel, policy: BatchPolicy, spec: DatasetSpec, reader: SplitReader) -> BatchPolicy:
    def read(spans: Sequence[range]) -> list[Chunk]:
        return [chunk for rows in spans for chunk in read_chunks(reader, rows, Budget())]

    return _check(model, policy, spec, reader.count(), read)


def checked_across(
    model: BatchedModel, policy: BatchPolicy, spec: DatasetSpec, readers: Sequence[SplitReader]
) -> BatchPolicy:
    """On the first rows of several files: code may group by a key that each file has only once. The
    check parts even from odd rows, so each file gives an odd number."""
    starts = [0, *accumulate(min(HEAD_ROWS, reader.count() - 1 + reader.count() % 2) for reader in readers)]

    def read(spans: Sequence[range]) -> list[Chunk]:
        return [
            chunk
            for rows in spans
            for reader, (start, end) in zip(readers, pairwise(starts), strict=True)
            for chunk in read_chunks(reader, range(max(0, rows.start - start), min(rows.stop, end) - start), Budget())
        ]

    return _check(model, policy, spec, starts[-1], read)


def _check(model: BatchedModel, policy: BatchPolicy, spec: DatasetSpec, count: int, read: verdicts.Read) -> BatchPolicy:
    context = model.context(params=parameters.for_model(model.signature, spec.params)[0])
    return verdicts.check_job(model, context.with_policy(policy), count, read, is_part=True)


def plan_of(model: BatchedModel, policy: BatchPolicy, spec: DatasetSpec, reader: SplitReader) -> Plan:
    """Raises InvalidArgument, and RowsInteract if the rows may not be split. A graph whose rows
    interact, as by dynamic quantization, runs each alone."""
    plan = verdicts.with_verdict(reader.plan(), policy)
    is_sorting = policy.reason is Reason.SORTS
    interact = plan.one_call or (policy.rows_interact and not is_sorting and kind(model.signature.kind).runs_code)
    if interact and not spec.per_file:
        raise RowsInteract
    is_one_call = spec.per_file and reader.piece.kind not in GROUPED and (interact or model.policy.whole)
    if is_one_call and is_sorting:
        raise InvalidArgument(
            "the model seems to sort its rows and reset their index, so outputs would get the wrong rows: keep the "
            "index in its code"
        )
    return replace(plan, one_call=is_one_call)


class SpotChecks:
    """An Encoder around another. Code for tables may mix rows only in some files, so a few rows of
    each split must get the same outputs in a call of their own."""

    def __init__(self, encoder: Encoder, task: Task, model: BatchedModel, reader: SplitReader) -> None:
        self._encoder, self._task, self._model, self._reader = encoder, task, model, reader
        self._least_rows = 2  # of the next chunk that is checked

    def add(self, first: int, ids: Sequence[RowId], found: Results, kept: Any) -> Iterable[bytes]:
        """Raises RowsInteract."""
        policy, count = self._task.context.policy, len(ids)
        if policy.whole and verdicts.is_provisional(policy) and not found.errors and count >= self._least_rows:
            self._least_rows, rows = 4 * count, min(SPOT_ROWS, count // 2)
            # One difference may be rounding at a threshold.
            if all(self._differ(first, found, range(at, at + rows)) for at in (count // 2, 0)):
                raise RowsInteract
        return self._encoder.add(first, ids, found, kept)

    def finish(self) -> Iterable[bytes]:
        return self._encoder.finish()

    def _differ(self, first: int, found: Results, rows: range) -> bool:
        together = {name: column[rows.start : rows.stop] for name, column in found.columns.items()}
        return fails_spot_check(json_rows(together), lambda: self._run(range(first + rows.start, first + rows.stop)))

    def _run(self, rows: range) -> list[Any] | None:
        """The outputs of these rows in a call of their own; None if any fails."""
        chunk = self._reader.read(rows.start, rows.stop, Budget())
        try:
            results = run_chunk(self._model, chunk, RULES, replace(self._task.context, observer=None))
        except BatchRejected:
            return None
        return None if results.errors or len(chunk.ids) < len(rows) else json_rows(results.columns)
