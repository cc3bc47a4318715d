"""The scorer that takes a task's rows through an application (decision 65).

Rule 1: the node only passes bytes. A director (runner/pipelines/) names each call.
Rule 2: a task holds one model and one slot at a time, so tasks never wait for each other's memory.
"""

from __future__ import annotations

import zlib
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed, RowsInteract
from idunno.base.latency import timing_of
from idunno.ipc.control import Continue, Direct, Direction, FixOutputs, RowCount, Sample, Sampled, StepCall, TaskResult
from idunno.jobs.cost import CALL_QUERIES, SAMPLE_ROWS, CostProbe
from idunno.jobs.datasets.notes import Notes
from idunno.jobs.datasets.pieces import INTERACTING, Scoring, Types, options_of
from idunno.jobs.pipeline import Pipeline, params_by_step
from idunno.models import options, plans
from idunno.models.results import column_labels
from idunno.models.signature import RULES, Signature, rules_of
from idunno.scheduler.core.common.messages import PlanDone
from idunno.worker.processes.runner import ModelDied
from idunno.worker.tasks.poison_rows import PoisonRows
from idunno.worker.tasks.scorers import FetchRows, Ranges, plan_report
from idunno.worker.tasks.session import InputFile, ModelSession, open_session
from idunno.worker.tasks.state import TaskState

WARM_UP_ROWS: Final = 4
"""The size of a first pass, which also shows whether the rows of a later stage interact."""
STAGE_INLINE_BYTES: Final = 2 * 1024 * 1024
"""A smaller output goes to the director in a message. A file costs the node eight disk calls."""
STEPWISE_ROWS: Final = 8
"""The size of a task in which a later stage generates text, whose cost is not measured."""
SAMPLE_ROWS_MAX: Final = 16_384
SAMPLE_US: Final = 200_000
"""The time to which the passes of a dataset's sample grow."""


class StagesPlan(msgspec.Struct, frozen=True):
    """The plan of an application's job whose input is in the store."""

    readers: bytes  # a RowCount for each, compressed, since their indexes of the input are alike
    is_whole: bool
    task_rows: int  # as in Plan, for the scheduler


def encode_plan(readers: Sequence[RowCount], is_whole: bool, task_rows: int) -> bytes:
    """A StagesPlan. If it is too large, the last readers do without their index and schema."""
    kept = [RowCount(count.queries, count.rules, plan=count.plan) for count in readers]
    for at in reversed(range(-1, len(kept))):
        content = msgspec.msgpack.encode(StagesPlan(zlib.compress(msgspec.msgpack.encode(kept)), is_whole, task_rows))
        if len(content) <= plans.BYTES_MAX:
            break
        kept[at] = replace(kept[at], plan=plans.encode(replace(plans.decode(kept[at].plan), index=None, schema=None)))
    return content


class StepInput(NamedTuple):
    """A file, as one model reads it."""

    file: InputFile
    rows: int  # that it must have
    counted: RowCount | None = None  # None: it is counted before it is run


class PassResult(NamedTuple):
    """The outcome of taking rows through all stages."""

    result: TaskResult
    direction: Direction
    largest_bytes: int  # of a model's output


class FilesFailed(Exception):
    """A model has left out more tables of a group, so the others' rows have new numbers."""

    def __init__(self, errors: dict[int, str]) -> None:
        self.errors = errors  # by position


class Stages:
    """The Scorer of an application's job."""

    def __init__(self, state: TaskState, pipeline: Pipeline) -> None:
        self._state, self._lease, self._context, self._pipeline = state, state.lease, state.context, pipeline
        signatures = [state.host(*step.key).signature for step in pipeline.steps]
        assert all(signatures), "a model that serves has one"
        self._signatures = [replace(one, labels=column_labels(one)) for one in signatures if one]  # as in a gateway
        # Then each row may write, so none runs only to be timed.
        self._has_volume = any(state.host(*step.key).restarts.volumes.is_needed(step.key) for step in pipeline.steps)
        self._is_whole = False  # the task's rows may affect each other
        self._whole_rows = 0  # as in PlanDone, by the models that were counted so far

    def reader_signatures(self) -> Sequence[Signature | None]:
        return self._signatures[: len(self._pipeline.readers)]

    def reader_counts(self) -> Sequence[RowCount]:
        plan = msgspec.msgpack.decode(self._lease.plan, type=StagesPlan)
        return msgspec.msgpack.decode(zlib.decompress(plan.readers), type=list[RowCount])

    async def survey(self, file: InputFile) -> Ranges:
        return None

    async def plan(self, file: InputFile, fetch: FetchRows) -> PlanDone:
        self._is_whole = True  # the first pass finds out whether it has to be
        counts = await self._count_readers(file)
        total, task_rows, probe = counts[0].queries, 0, CostProbe()
        inputs = [StepInput(file, total, count) for count in counts]
        if any(signature.stepwise for signature in self._signatures):
            task_rows = min(filter(None, (plans.task_rows(count.plan) for count in counts)), default=STEPWISE_ROWS)
        elif total and not self._whole_rows:
            with suppress(ModelFailed):  # the tasks report it
                await self._pass(file, inputs, range(min(total, WARM_UP_ROWS)))
                for rows in () if self._has_volume else probe.sizes(min(total, CALL_QUERIES)):
                    result, _, largest_bytes = await self._pass(file, inputs, range(rows))
                    probe.record(rows, result.timing.sum_us, max(result.size, largest_bytes))
        if any(signature.batching.whole for signature in self._signatures):  # the first rows may not reach it
            self._whole_rows = self._whole_rows or total
        plan = encode_plan(counts, bool(self._whole_rows), task_rows)
        count = RowCount(total, RULES, self._note(counts), plan, self._whole_rows)
        return plan_report(self._state, count, probe.cost, probe.row_bytes)

    async def sample(self, request: Sample) -> Sampled:
        spec, readers = request.spec, list[Sampled]()
        self._is_whole = spec.per_file
        for step, params in enumerate(self._reader_params(spec.params)):
            async with self._session(step) as session:
                readers.append(await session.sample(replace(request, spec=replace(spec, params=params), is_stage=True)))
        first, each = readers[0].types, tuple(replace(reader.types, has_header=None) for reader in readers)
        types = Types(kept=first.kept, outputs="null", readers=each, has_header=first.has_header)
        sampled = replace(await self._sample_outputs(request, types), note=self._note(readers))
        async with self._context.directors.take(self._lease.job) as director:
            return await director.sample(FixOutputs(sampled, spec, request.keys), timeout_s=self._context.task_limit_s)

    async def score(self, file: InputFile) -> TaskResult:
        if file.split is not None and file.split.piece.is_table_group:
            return await self._score_tables(file, file.split)
        if file.split is None:
            inputs = [StepInput(file, count.queries, count) for count in self.reader_counts()]
            rows = range(self._lease.first, self._lease.last)
            plan = msgspec.msgpack.decode(self._lease.plan, type=StagesPlan)
            self._is_whole = plan.is_whole or len(rows) == inputs[0].rows
        else:
            self._is_whole = file.split.spec.per_file
            inputs = await self._split_inputs(file, file.split)
            rows = range(inputs[0].rows)
            self._state.times.queries = len(rows)
        result, _, self._state.stage_bytes = await self._pass(file, inputs, rows)
        return result

    async def _score_tables(self, file: InputFile, split: Scoring) -> TaskResult:
        """Score a group of tables, without those that any reader fails on."""
        while True:
            try:
                split, inputs = await self._table_inputs(file, split)
                self._state.times.queries = rows = inputs[0].rows
                result, _, self._state.stage_bytes = await self._pass(replace(file, split=split), inputs, range(rows))
                return result
            except FilesFailed as failed:
                split = replace(split, piece=replace(split.piece, left_out=split.piece.left_out | failed.errors))

    async def _table_inputs(self, file: InputFile, split: Scoring) -> tuple[Scoring, list[StepInput]]:
        """The split with each table's rows, and its copy for each reader. Raises FilesFailed."""
        inputs, errors, first = list[StepInput](), dict[int, str](), list[int]()
        for step, own in enumerate(self._reader_files(file, split)):
            async with self._session(step) as session:
                count = await self._count(session, step, own)
            found = self._checked_file_rows(step, split, count.file_rows)
            counts = [rows if isinstance(rows, int) else 0 for rows in found]
            first = first or counts
            for at, rows in enumerate(found):
                if at not in split.piece.left_out and rows != first[at]:
                    error = rows if isinstance(rows, str) else f"it read {first[at]} rows as {rows}"
                    errors.setdefault(at, f"{self._where(step)}: {error}")
            inputs.append(StepInput(own, sum(first), count))
        if errors:
            raise FilesFailed(errors)
        return replace(split, piece=replace(split.piece, file_rows=first)), inputs

    def _checked_file_rows(self, step: int, split: Scoring, found: list[int | str]) -> list[int | str]:
        if len(found) != len(split.piece.files) or any(isinstance(rows, int) and rows < 0 for rows in found):
            raise ModelFailed(f"{self._where(step)}: its process has miscounted the rows of a group of files")
        return found

    def _check_files(self, step: int, split: Scoring | None, output: TaskResult) -> None:
        """Raises FilesFailed if a reader has left out tables while it ran."""
        if split is not None and split.piece.is_table_group:
            found = enumerate(self._checked_file_rows(step, split, output.file_rows))
            new = {at: rows for at, rows in found if isinstance(rows, str) and at not in split.piece.left_out}
            if new:
                raise FilesFailed({at: f"{self._where(step)}: {error}" for at, error in new.items()})

    async def _count_readers(self, file: InputFile) -> list[RowCount]:
        """Count a stored input with each reader. Raises InvalidArgument unless they agree."""
        chosen, steps, counts = options.decode(file.options), self._pipeline.readers, list[RowCount]()
        if chosen.api:
            raise InvalidArgument(f"{self._pipeline.name} is an application, and the OpenAI API takes only models")
        for step, params in enumerate(self._reader_params(chosen.params)):
            own = options.encode(replace(chosen, params=params, columnar=True, typed=self._pipeline.is_typed))
            async with self._session(step) as session:
                counts.append(await self._count(session, step, replace(file, options=own)))
        if len({count.queries for count in counts}) > 1:
            found = ", ".join(f"{step.name} {count.queries}" for step, count in zip(steps, counts, strict=True))
            raise InvalidArgument(f"the models read different numbers of rows ({found}): give a table with a header")
        return counts

    def _reader_files(self, file: InputFile, split: Scoring) -> list[InputFile]:
        """A split for each reader, with that reader's types and parameters."""
        if len(split.types.readers) != len(self._pipeline.readers):
            raise InvalidArgument("the types in the manifest are damaged: choose another output")
        each = (replace(one, has_header=split.types.has_header, kept=split.types.kept) for one in split.types.readers)
        return [
            replace(file, split=replace(split, types=types, spec=replace(split.spec, params=params)))
            for types, params in zip(each, self._reader_params(split.spec.params), strict=True)
        ]

    async def _split_inputs(self, file: InputFile, split: Scoring) -> list[StepInput]:
        first, *others = self._reader_files(file, split)
        async with self._session(0) as session:
            count = await self._count(session, 0, first)
        return [StepInput(first, count.queries, count), *(StepInput(other, count.queries) for other in others)]

    async def _sample_outputs(self, request: Sample, types: Types) -> Sampled:
        """The form and the cost of the application's outputs. A bad file fails later by itself."""
        copies = [(path, piece) for path, piece in request.copies if piece.span is None or piece.span.last]
        probe, chosen = CostProbe(SAMPLE_ROWS, SAMPLE_US), options.encode(options_of(request.spec))
        first_error, errors = "", list[InvalidArgument | ModelFailed]()
        for path, piece in copies:
            split = Scoring(piece, request.spec, types, 0)
            file = InputFile(path, piece.kind, chosen, split)
            try:
                inputs = await self._split_inputs(file, split)
                total = inputs[0].rows
                for rows in [total] if self._is_whole and total else probe.sizes(min(total, SAMPLE_ROWS_MAX)):
                    result, direction, largest_bytes = await self._pass(file, inputs, range(rows))
                    types = replace(types, outputs=direction.form)
                    first_error = first_error or direction.first_error
                    if result.done:
                        probe.record(rows, result.timing.sum_us, largest_bytes)
                    if self._has_volume and types.outputs != "null":
                        break
            except RowsInteract as error:
                raise RowsInteract(INTERACTING) from error
            except (InvalidArgument, ModelFailed) as error:
                errors.append(error)
            if types.outputs != "null" and (probe.is_slow or self._has_volume):
                break
        if not probe.rows:
            no_output = InvalidArgument(f"no sampled row gets an output; the first fails in {first_error}")
            raise errors[0] if errors else no_output
        return Sampled(types, probe.row_ns, 16 + probe.row_bytes)

    async def _pass(self, file: InputFile, inputs: Sequence[StepInput], rows: range) -> PassResult:
        """Write the task's output for these rows. `inputs`: the file for each reader. The result's
        time leaves out waits and loads."""
        context, local, clock = self._context, self._context.disk.local_path, self._state.clock
        request: Direct | Continue = Direct(
            self._pipeline, self._signatures, rows.start, rows.stop, file.options, file.split, self._state.is_plan
        )
        took_s, largest, last_step, notes = 0.0, 0, -1, Notes()
        out = local(self._state.out_path)
        async with AsyncExitStack() as files, context.directors.take(self._lease.job) as director:

            async def set_aside() -> str:
                """Move the last output to a new path: a process keeps its inputs open by path."""
                path = context.scratch.new_path()
                files.push_async_callback(context.scratch.discard, path)
                await context.disk.rename(self._state.out_path, path)
                return local(path)

            while True:
                began_s = clock()
                direction = await director.direct(request, out, timeout_s=context.task_limit_s)
                took_s += clock() - began_s
                if (call := direction.call) is None:
                    break
                if not last_step < call.step < len(self._pipeline.steps):
                    raise ModelFailed(f"the director of application {self._pipeline.name} broke the protocol")
                last_step = call.step
                if call.step < len(inputs):
                    output, call_s = await self._call(call, inputs[call.step], rows, out)
                    self._check_files(call.step, file.split, output)
                else:
                    written = InputFile(await set_aside(), call.kind, call.options, row_s=file.row_s)
                    output, call_s = await self._call(
                        call, StepInput(written, call.rows), range(call.rows), out, rows.start
                    )
                took_s += call_s
                notes.extend(output.notes, f"{self._pipeline.steps[call.step].name}: ")
                largest = max(largest, output.size)
                request = Continue("", output.content) if output.content else Continue(await set_aside())
        timing = timing_of([(round(took_s * 1e6 / len(rows)), len(rows))] if rows else [])
        written_rows = sum(one for one in direction.file_rows or [len(rows)] if isinstance(one, int))
        result = TaskResult(written_rows - direction.errors, direction.errors, direction.size, timing)
        notes.extend(direction.notes)
        return PassResult(replace(result, notes=notes.counted(), file_rows=direction.file_rows), direction, largest)

    async def _call(
        self, call: StepCall, source: StepInput, rows: range, out: str, offset: int = 0
    ) -> tuple[TaskResult, float]:
        """Run one model. Returns its result, and the seconds that it took."""
        file = replace(source.file, options=call.options)
        async with self._session(call.step, offset) as session:
            began_s = self._state.unpaused_s()
            try:
                count = source.counted or await self._count(session, call.step, file)
            except ModelDied as death:  # counting checks the model on some rows; the run finds the fatal one
                if death.killed or file.split is not None:
                    raise
                signature = self._signatures[call.step]
                plan = plans.Plan(plans.Verdict.of(signature.batching))
                count = RowCount(source.rows, rules_of(signature), plan=plans.encode(plan))
            if count.queries != source.rows:
                raise InvalidArgument(f"it read {source.rows} rows as {count.queries}")
            if count.whole_rows and not self._is_whole:
                raise RowsInteract
            plans.check_one_call(len(rows), count.whole_rows or len(rows))
            request = replace(file.request(count, rows, out), only_timed=self._state.is_plan, skipped=call.skipped)
            result = await session.run(replace(request, inline=STAGE_INLINE_BYTES), file.row_s, offset)
            return result, self._state.unpaused_s() - began_s

    async def _count(self, session: ModelSession, step: int, file: InputFile) -> RowCount:
        count = await session.count(file, RULES, is_part=step >= len(self._pipeline.readers))
        self._whole_rows = min(filter(None, (self._whole_rows, count.whole_rows)), default=0)
        return count

    @asynccontextmanager
    async def _session(self, number: int, offset: int = 0) -> AsyncIterator[ModelSession]:
        """Hold a slot and a process for a step, whose stage is named in errors. `offset`: as in
        `ModelSession.run`."""
        host, where = self._state.host(*self._pipeline.steps[number].key), self._where(number)
        opening = open_session(self._state, host, is_one_call=self._is_whole, has_steps=host.version.is_stepwise)
        try:
            async with self._state.slot(host), opening as session:
                yield session
        except PoisonRows as error:
            raise PoisonRows([row + offset for row in error.queries], f"{where}: {error.last}") from error
        except ModelFailed as error:
            raise ModelFailed(f"{where}: {error}") from error
        except RowsInteract:
            raise
        except InvalidArgument as error:
            raise InvalidArgument(f"{where}: {error}") from error

    def _where(self, number: int) -> str:
        step = self._pipeline.steps[number]
        return self._pipeline.where(step.stage, step)

    def _reader_params(self, given: dict[str, Any]) -> list[dict[str, Any]]:
        return params_by_step(self._pipeline, self._signatures, given)[: len(self._pipeline.readers)]

    def _note(self, of_readers: Sequence[RowCount | Sampled]) -> str:
        pairs = zip(self._pipeline.readers, of_readers, strict=True)
        return "; ".join(f"{step.name}: {found.note}" for step, found in pairs if found.note)
