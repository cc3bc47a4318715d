"""Counts and scores the splits of datasets in the model's process."""

from __future__ import annotations

import os
from collections.abc import Sequence

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.features.datasets.core.pieces import GROUPED, Scoring, options_of
from idunno.inputs.common.rows import Budget, Chunk
from idunno.ipc.control import Count, Counted, Ran, Run
from idunno.models import parameters, plans
from idunno.models.batching import Reason
from idunno.models.plans import FOUND_LATE, Plan
from idunno.models.signature import rules_of
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.datasets.input_types import hold_to
from idunno.runner.datasets.parts import PartEncoder
from idunno.runner.datasets.reading import SplitReader
from idunno.runner.interface.model import Observer
from idunno.runner.jobs import verdicts
from idunno.runner.jobs.sources import read_chunks, row_width
from idunno.runner.jobs.tasks import Task, Tasks

SORTS = "the model seems to sort its rows and reset their index, so outputs would get the wrong rows: keep the index in its code"


class Splits:
    """A split stays open from its Count to its Run. Both raise InvalidArgument for a bad file."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._open: dict[str, SplitReader] = {}

    def count(self, model: BatchedModel, request: Count, scoring: Scoring) -> Counted:
        reader = self._reader(model, request.path, scoring)
        plan, rows = self._plan(model, reader, scoring), reader.count()
        if plan.one_call:
            most = verdicts.one_call_rows(rows, row_width(plan, model.signature), os.path.getsize(request.path))
            if rows > most:
                raise InvalidArgument(f"it has {rows:,} rows, but one call takes at most {most:,}: use smaller files")
        return Counted(rows, rules_of(model.signature), plan=plans.encode(plan))

    def run(self, model: BatchedModel, request: Run, scoring: Scoring, observer: Observer | None) -> Ran:
        reader, encoder = self._reader(model, request.path, scoring), PartEncoder(scoring, model.signature)
        ran = Task(self._tasks, model, request, reader, observer).run(encoder)
        if (request.first, request.last) == (0, reader.count()):  # else poison rows are being searched
            self._close()
            if not ran.done and ran.errors > 1 and scoring.piece.kind not in GROUPED:
                raise InvalidArgument(f"no row fits the model; the first {encoder.first_error}")
        return ran

    def _plan(self, model: BatchedModel, reader: SplitReader, scoring: Scoring) -> Plan:
        """Code for tables is checked on each file, since its rows may interact only in some."""

        def read(spans: Sequence[range]) -> list[Chunk]:
            return [chunk for rows in spans for chunk in read_chunks(reader, rows, Budget())]

        spec, span, verdict = scoring.spec, scoring.piece.span, scoring.types.verdict
        policy = model.policy if verdict is None else verdict.applied_to(model.policy)
        if policy.whole and reader.count() and (span is None or not span.first):
            context = model.context(params=parameters.bind(model.signature.parameters, spec.params))
            policy = verdicts.check_job(model, context.with_policy(policy), reader.count(), read, is_part=True)
        plan = verdicts.with_verdict(reader.plan(), policy)
        if plan.one_call and (not spec.per_file or policy.reason is Reason.SORTS):
            raise InvalidArgument(SORTS if spec.per_file else FOUND_LATE)
        return replace(plan, one_call=spec.per_file and policy.whole)

    def _reader(self, model: BatchedModel, path: str, scoring: Scoring) -> SplitReader:
        def open_split() -> None:
            self._open[path] = SplitReader(path, scoring.piece, model.signature, options_of(scoring.spec))
            hold_to(self._open[path], scoring.types, model.signature)

        if path not in self._open:
            self._close()
            self._tasks.in_thread(open_split)
        return self._open[path]

    def _close(self) -> None:
        while self._open:
            self._open.popitem()[1].close()
