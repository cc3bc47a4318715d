"""Counts and scores the splits of datasets in the model's process."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from idunno.base.errors import RowsInteract
from idunno.ipc.control import Count, RowCount, Run, TaskResult
from idunno.jobs.datasets.pieces import Scoring, options_of
from idunno.models import options, plans
from idunno.models.results import column_labels
from idunno.models.signature import rules_of
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.datasets.input_types import hold_to
from idunno.runner.datasets.interaction import plan_of
from idunno.runner.datasets.parts import PartEncoder
from idunno.runner.datasets.reading import SplitReader, notes_of
from idunno.runner.datasets.table_groups import TableGroup
from idunno.runner.encoders.blocks import BlockEncoder
from idunno.runner.interface.model import Observer
from idunno.runner.jobs.tasks import Task, Tasks


class Splits:
    """A split stays open from its Count to its Run. Both raise InvalidArgument for a bad file."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._open: dict[str, SplitReader] = {}
        self._groups: dict[str, TableGroup] = {}

    def count(self, model: BatchedModel, request: Count, scoring: Scoring) -> RowCount:
        if scoring.piece.is_table_group:
            return self._group(model, request.path, scoring).count(model, scoring)
        reader = self._reader(model, request.path, scoring)
        policy = model.policy_for(scoring.types.verdict)
        if policy.whole and scoring.piece.span is not None:  # an earlier release has planned the run
            raise RowsInteract
        plan = plan_of(model, policy, scoring.spec, reader, request.path)
        return RowCount(reader.count(), rules_of(model.signature), plan=plans.encode(plan))

    def run(self, model: BatchedModel, request: Run, scoring: Scoring, observer: Observer | None) -> TaskResult:
        if scoring.piece.is_table_group:
            return self._run_group(model, request, scoring, observer)
        reader = self._reader(model, request.path, scoring)
        part = None if request.skipped else PartEncoder(scoring, column_labels(model.signature))
        encoder = part or BlockEncoder(columnar=True, typed=options.decode(request.options).typed)
        task = Task(self._tasks, model, request, reader, observer)
        ran = task.run(encoder)
        for sentence in notes_of(reader):
            task.notes.add(sentence)
        task.notes.extend(part.notes.counted() if part else [])
        if (request.first, request.last) == (0, reader.count()):  # else poison rows are being searched
            self._close()
            if part is not None:
                part.check_some_fit(reader.count())
        return replace(ran, notes=task.notes.counted())

    def _run_group(self, model: BatchedModel, request: Run, scoring: Scoring, observer: Observer | None) -> TaskResult:
        group = self._group(model, request.path, scoring)
        ran = group.run(self._tasks, model, request, scoring, observer)
        if (request.first, request.last) == (0, group.rows(scoring.piece)):
            self._close()
        return ran

    def _group(self, model: BatchedModel, path: str, scoring: Scoring) -> TableGroup:
        if path not in self._groups:
            self._close()
            self._groups[path] = self._tasks.in_thread(partial(TableGroup, path, scoring, model.signature))
        return self._groups[path]

    def _reader(self, model: BatchedModel, path: str, scoring: Scoring) -> SplitReader:
        def open_split() -> None:
            self._open[path] = SplitReader(path, scoring.piece, model.signature, options_of(scoring.spec))
            hold_to(self._open[path], scoring.types, model.signature, scoring.spec.schema)

        if path not in self._open:
            self._close()
            self._tasks.in_thread(open_split)
        return self._open[path]

    def _close(self) -> None:
        while self._open:
            self._open.popitem()[1].close()
        while self._groups:
            self._groups.popitem()[1].close()
