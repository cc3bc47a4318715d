"""Runs the model on a few files of a dataset, to find its types and what a row costs."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from typing import Any, Final, cast

import pyarrow as pa
from msgspec.structs import replace

from idunno.base.errors import IdunnoError, InvalidArgument, ModelFailed, RowsInteract
from idunno.formats import forms, outputs
from idunno.formats.arrow_types import converted
from idunno.formats.outputs import Form
from idunno.formats.table_builder import case_notes
from idunno.inputs.common.column_matching import fold_name
from idunno.inputs.common.rows import RowId
from idunno.ipc.control import Count, FixOutputs, Run, Sample, Sampled
from idunno.jobs.cost import SAMPLE_ROWS, CostProbe
from idunno.jobs.datasets.pieces import INTERACTING, Scoring, Types, options_of
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models import options, parameters, plans
from idunno.models.columns import listed
from idunno.models.plans import Plan
from idunno.models.signature import Signature, rules_of
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.datasets.input_types import arrow_type, hold_to, schema_of
from idunno.runner.datasets.interaction import plan_of
from idunno.runner.datasets.kept_columns import first_kept, for_spark
from idunno.runner.datasets.parts import outputs_of, stored_form
from idunno.runner.datasets.reading import SplitReader
from idunno.runner.datasets.type_detection import fix_types
from idunno.runner.interface.model import Results
from idunno.runner.jobs.planning import plan_source
from idunno.runner.jobs.tasks import Task, Tasks

ROWS_MAX: Final = 32_768
"""Of each file."""
FIRST_ROWS: Final = SAMPLE_ROWS[0]
CAUTIOUS_ROWS: Final = 64
FIRST_FILE_US: Final = 60_000
"""The time to which the runs on the first file grow."""
OTHERS_NS: Final = 200_000_000
"""The time for the rows of all other files."""
SLOW_ROW_NS: Final = 2_000_000_000
"""If a row takes this long, no other file is tried."""


class _Findings:
    """An Encoder that only looks at the results."""

    def __init__(self) -> None:
        self.form: Form = "null"
        self.rows = self.bytes = 0
        self.first_error = ""
        self.with_nanoseconds: set[str] = set()

    def add(self, first: int, ids: Sequence[RowId], found: Results, kept: Any) -> Iterable[bytes]:
        form, values = outputs_of(len(ids), found)
        self.form = outputs.merge(self.form, form)
        self.rows += len(ids)
        self.bytes += sum(array.nbytes for array in outputs.arrays(form, values)) + (kept.nbytes if kept else 0)
        self.first_error = self.first_error or next((bad.error for bad in found.errors.values()), "")
        for field in kept.schema if kept else ():
            if converted(kept[field.name], for_spark(field).type) is None:
                self.with_nanoseconds.add(field.name)
        return ()

    def finish(self) -> Iterable[bytes]:
        return ()


class Sampler:
    """The run of one Sample request. A bad file is left out, and fails later by itself. `run`
    raises its error only if no file is good."""

    def __init__(self, tasks: Tasks, model: BatchedModel, request: Sample) -> None:
        self._tasks, self._model, self._request = tasks, model, request
        self._options = options.encode(options_of(request.spec))
        self._rules = rules_of(model.signature)
        self._findings = _Findings()
        self._errors: list[IdunnoError] = []
        self._notes: list[str] = []
        self._plan: Plan | None = None
        self._probe = CostProbe()

    def run(self) -> Sampled:
        spec, findings = self._request.spec, self._findings
        parameters.for_model(self._model.signature, spec.params)  # no file is to blame for these
        try:
            with ExitStack() as stack:
                readers = self._tasks.in_thread(lambda: self._open(stack))
                types = self._fix_types(readers)
                self._try_all(readers, types)
        except RowsInteract as error:
            raise RowsInteract(INTERACTING) from error
        if self._plan is None or (findings.form == "null" and (self._errors or findings.first_error)):
            raise (
                self._errors or [InvalidArgument(f"no sampled row fits the model; the first {findings.first_error}")]
            )[0]
        if self._plan.verdict is not None and self._plan.verdict.batched is None and findings.rows > FIRST_ROWS:
            self._notes.append(
                "the sample does not show whether rows affect each other, so they run one by one until that is "
                "known: batch = true in model.toml is faster"
            )
        kept = [one if one.name in findings.with_nanoseconds else for_spark(one) for one in schema_of(types.kept)]
        kept = first_kept(kept, self._request.copies[0][1], spec)
        self._notes += case_notes([one.name for one in kept], list(self._request.copies[0][1].partition))
        form = (
            None
            if self._request.is_stage
            else _fixed_form(findings.form, types, spec, self._request.keys, self._model.signature, self._notes)
        )
        types = replace(types, kept=pa.schema(kept).serialize().to_pybytes(), outputs=form, verdict=self._plan.verdict)
        row_bytes = 16 + findings.bytes // max(1, findings.rows)
        return Sampled(types, self._probe.row_ns, row_bytes, "; ".join(filter(None, self._notes)))

    def _open(self, stack: ExitStack) -> dict[str, SplitReader]:
        readers = {}
        for path, piece in self._request.copies:
            try:
                reader = SplitReader(path, piece, self._model.signature, options_of(self._request.spec))
            except InvalidArgument as error:
                self._errors.append(InvalidArgument(f"{piece.files[0][0]}: {error}"))
            else:
                if not self._request.spec.per_file:
                    reader.rows = reader.rows[:ROWS_MAX]
                readers[path] = stack.enter_context(closing(reader))
        return readers

    def _fix_types(self, readers: dict[str, SplitReader]) -> Types:
        spec = self._request.spec
        if not readers:
            raise self._errors[0]
        fixed: tuple[Types, list[str]] = self._tasks.in_thread(lambda: fix_types(list(readers.values()), spec.schema))
        types, self._notes = fixed
        return types

    def _try_all(self, readers: dict[str, SplitReader], types: Types) -> None:
        crashes = self._request.crashes
        filled = _filled(readers)
        for path, reader in (filled[crashes - 1 :: 2] or filled) if crashes else filled:
            if crashes:  # few rows, and other ones each time
                rows = min(CAUTIOUS_ROWS, -(-reader.count() // 2))
                reader.rows = reader.rows[:rows] if crashes == 1 else reader.rows[-rows:]
            is_costly = self._request.has_volume or self._probe.row_ns >= SLOW_ROW_NS
            if self._findings.form == "null" or not is_costly:
                self._try(path, reader, types)

    def _try(self, path: str, reader: SplitReader, types: Types) -> None:
        spec = self._request.spec
        try:
            self._tasks.in_thread(lambda: hold_to(reader, types, self._model.signature, spec.schema))
            if self._plan is not None and self._findings.form != "null":
                rows = OTHERS_NS // (len(self._request.copies) - 1) // self._probe.row_ns
                self._time_us(path, reader, self._plan, range(reader.count())[: max(1, rows)])
                return
            count = Count(path, "", self._rules, self._options, Scoring(reader.piece, spec, types, 0))
            counted = plan_source(self._model, count, reader, self._tasks.in_thread)
            plan = plan_of(self._model, self._model.policy_for(plans.decode(counted.plan).verdict), spec, reader, path)
            self._probe = self._measure(path, reader, plan)
            self._plan = plan
            self._notes.append("" if plan.one_call else counted.note)
        except RowsInteract:
            raise
        except (InvalidArgument, ModelFailed) as error:
            kind = InvalidArgument if isinstance(error, InvalidArgument) else ModelFailed
            self._errors.append(kind(f"{reader.piece.files[0][0]}: {error}"))

    def _measure(self, path: str, reader: SplitReader, plan: Plan) -> CostProbe:
        """Probe the cost of a file's rows, at least until one has an output."""
        first_sizes = (FIRST_ROWS, 0) if self._request.is_stage else SAMPLE_ROWS  # the application samples again
        probe, total, end = CostProbe(first_sizes, FIRST_FILE_US), reader.count(), 0
        for rows in [total] if plan.one_call else probe.sizes(total):
            end = end + rows if end + rows <= total else rows  # going back decodes a row group again
            try:
                took_us = self._time_us(path, reader, plan, range(end - rows, end))
            except ModelFailed:  # the first rows may all be bad
                if rows == total or rows > FIRST_ROWS:
                    raise
            else:
                if self._findings.form != "null" or rows == total:
                    probe.record(rows, took_us)
            if probe.rows and self._request.has_volume:
                break
        return probe

    def _time_us(self, path: str, reader: SplitReader, plan: Plan, rows: range) -> int:
        """Run the rows, add their results to the findings, and return how long that took."""
        rows = range(reader.count()) if plan.one_call else rows
        run = Run(path, "", rows.start, rows.stop, "", self._rules, inline=1, only_timed=True)
        run = replace(run, options=self._options, plan=plans.encode(plan))
        began_s = time.perf_counter()
        Task(self._tasks, self._model, run, reader, None).run(self._findings)
        return round((time.perf_counter() - began_s) * 1e6)


def _filled(readers: dict[str, SplitReader]) -> list[tuple[str, SplitReader]]:
    """Those with rows, the largest first."""
    return sorted((pair for pair in readers.items() if pair[1].count()), key=lambda pair: -pair[1].count())


def fix_outputs(request: FixOutputs) -> Sampled:
    """Raises InvalidArgument."""
    sampled, notes = request.sampled, [request.sampled.note]
    form = _fixed_form(stored_form(sampled.types.outputs), sampled.types, request.spec, request.keys, None, notes)
    return replace(sampled, types=replace(sampled.types, outputs=form), note="; ".join(filter(None, notes)))


def _fixed_form(
    found: Form, types: Types, spec: DatasetSpec, keys: Sequence[str], signature: Signature | None, notes: list[str]
) -> Form:
    """`--schema` goes before the sample, and the signature fills what that leaves open."""
    form = found if isinstance(found, dict) else {}
    inputs = {*schema_of(types.kept).names, *spec.keep, *keys}
    for own in types.readers or (types,):
        inputs.update(schema_of(own.stored).names, (one.name for one in own.frame), own.positional)
    inputs.update(*((one.name, *one.columns) for one in (signature.inputs if signature else ())))
    given = {name: arrow_type(kind) for name, kind in spec.schema.items() if name in form or name not in inputs}
    if unseen := [name for name in given if name not in form]:
        known = {fold_name(str(name)): name for name in (*inputs, *form)}
        for name in (name for name in unseen if fold_name(name) in known):
            raise InvalidArgument(f"--schema names {name!r}, but the column is spelt {known[fold_name(name)]!r}")
        notes.append(f"--schema adds {listed(unseen)} to the sample's outputs, which are {listed(list(form))}")
    if given:
        form = form | cast(dict[str, Form], forms.of_schema(given))
    try:
        return forms.settled(form, "the sample", "give it a type with --schema, as in score=float64 or tags=string[]")
    except InvalidArgument:
        with suppress(InvalidArgument):  # the advice above is the one for a dataset
            if signature and not given and not forms.misfit(declared := forms.declared(signature), form, ""):
                return declared
        raise
