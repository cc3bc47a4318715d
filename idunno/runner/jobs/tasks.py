# Plans jobs and runs their tasks, in the model's process.
from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from msgspec.structs import replace

from idunno.base.errors import Cancelled, IdunnoError, InvalidArgument
from idunno.base.latency import TimingTotal
from idunno.base.text import NOTE_CHARACTERS_MAX, one_line
from idunno.inputs.common.rows import HEAD_ROWS, Budget, Chunk, Converted, Planned, Reader
from idunno.inputs.formats import open_source
from idunno.inputs.tensors.feeds import feeds
from idunno.ipc.chunk_size import TaskChunkSize
from idunno.ipc.control import SOURCES_MAX, Count, Counted, Ran, Run
from idunno.models import options, parameters, plans, results
from idunno.models.openai import GENERATING, Handler
from idunno.models.plans import FOUND_LATE, Plan
from idunno.models.signature import Signature, batching_note, call_timeout_s, row_size, rules_of
from idunno.runner.batching import merging
from idunno.runner.batching.invariance import SORTED
from idunno.runner.batching.rejections import ALONE_MAX, is_oom
from idunno.runner.interface.calls import SLICE_S, handler_of
from idunno.runner.interface.model import BatchRejected, Model, Rejected, Resized, Results
from idunno.runner.jobs import api_lines, encoding, verdicts
from idunno.runner.jobs.tally import Tally, with_advice
from idunno.runner.jobs.task_output import TaskOutput
from idunno.runner.jobs.time_slicer import TimeSlicer
from idunno.runner.predictor import stepwise
from idunno.runner.predictor.model import PredictorModel

COUNT_S: Final = 3.0
"""How long the start of a job may wait for its truncated rows to be counted."""
COUNT_ROWS: Final = 128
"""Requests are served after this many. Very long ones take a second."""


class Tasks:
    """`pause` is called before each chunk of a task, and returns whether the task must end.
    `in_thread` runs slow work that does not need the model. Both may serve online requests."""

    def __init__(
        self,
        model: Model,
        pause: Callable[[], bool],
        slicer: TimeSlicer,
        in_thread: Callable[[Callable[[], Any]], Any],
    ) -> None:
        self._model, self._pause, self._slicer, self._in_thread = model, pause, slicer, in_thread
        self._chunk_size = TaskChunkSize()
        self._model_s = 0.0  # of the last chunk
        self._sources: dict[tuple[str, str, str, bytes], Reader] = {}
        self._verdict: tuple[str, Signature] | None = None  # an input, and what its tasks have found

    def close(self) -> None:
        while self._sources:
            self._sources.popitem()[1].close()

    def _open(self, request: Count | Run, rules: str, plan: Plan) -> Reader:
        key = (request.path, request.kind, rules, request.options)
        source = self._sources.pop(key, None)
        if source is None:
            while len(self._sources) >= SOURCES_MAX:
                self._sources.pop(next(iter(self._sources))).close()
            signature, chosen = self._model.signature, options.decode(request.options)
            source = self._in_thread(
                lambda: open_source(*key[:2], rules=rules, signature=signature, options=chosen, plan=plan)
            )
        self._sources[key] = source  # least recently used first
        return source

    def _handler(self, api: str) -> Handler:
        """Raises InvalidArgument."""
        return handler_of(self._model.handlers if isinstance(self._model, PredictorModel) else {}, api)

    # -- planning ----------------------------------------------------------------------------------

    def plan(self, request: Count) -> Counted:
        model, stored = self._model, self._model.signature
        if api := options.decode(request.options).api:
            self._handler(api)
            size = stepwise.task_rows(stored) if api in GENERATING else 0
            counted: Counted = self._in_thread(lambda: api_lines.plan(request.path, request.rules, size))
            return counted
        params = parameters.bind(stored.parameters, options.decode(request.options).params)
        rules = rules_of(stored) if request.rules else ""
        source = self._open(request, rules, Plan())
        count: int = self._in_thread(source.count)
        if not rules or not count:  # the first release's readers give other rows
            return Counted(count, rules)
        plan: Plan = self._in_thread(source.plan) if isinstance(source, Planned) else Plan()

        def read(spans: Sequence[range]) -> list[Chunk]:
            chunks: list[Chunk] = self._in_thread(
                lambda: [one for rows in spans for one in _chunks(source, rows, Budget())]
            )
            model.params = params
            return chunks

        if isinstance(model, PredictorModel) and model.truncation is not None:
            truncated, seen = _count_truncated(model, count, read)
            warning = model.truncation.note(truncated, seen, is_all=seen == count)
        else:
            warning = model.note(lambda: self._in_thread(lambda: source.read(0, self._head_rows(count), Budget())))
        found = verdicts.check_job(model, count, read)
        is_shared = verdicts.applies_to_version(stored, found) or (not request.may_plan and stored.batched is None)
        if is_shared and found.batched is not None:
            model.signature = found
        plan = verdicts.with_verdict(plan, found) if request.may_plan else Plan()
        plan = replace(plan, task_rows=stepwise.task_rows(stored)) if request.may_plan else plan
        apart = batching_note(found) if count > 1 and not plan.one_call else ""
        if model.signature.batched and found.batched is False and not request.may_plan:
            apart = "the model's rows affect each other, but are split: `idunno upgrade` allows one call for a job"
        if plan.one_call and found.why.startswith(SORTED):
            apart = "the model seems to sort its rows and reset their index, so outputs are not in the input's order"
            if options.decode(request.options).keeps_columns:
                raise InvalidArgument(f"{apart}: keep the index in its code, or keep no columns")
        note = one_line("; ".join(filter(None, (source.note, warning, apart))), characters_max=NOTE_CHARACTERS_MAX)
        width = _width(plan, stored)
        whole_rows = verdicts.one_call_rows(count, width, os.path.getsize(request.path)) if plan.one_call else 0
        new = None if model.signature is stored else model.signature
        return Counted(count, rules, note, plans.encode(plan), whole_rows, new)

    def _head_rows(self, count: int) -> int:
        return min(count, HEAD_ROWS, self._model.rows_max)

    # -- tasks -------------------------------------------------------------------------------------

    def run(self, task: Run) -> Ran:
        try:
            ran, more = self._run(task), list[Ran]()
        except BatchRejected as error:
            raise with_advice(error, self._model.signature) from error.__cause__
        for first, last in task.more if ran.content else ():
            try:  # without a path, an output that is not inline is an OSError
                more.append(self._run(replace(task, first=first, last=last, out_path="", more=[])))
            except (IdunnoError, OSError, MemoryError):  # it is run again alone, and reports its error then
                break
        return replace(ran, more=more)

    def _run(self, task: Run) -> Ran:
        stored, plan, chosen = self._model.signature, plans.decode(task.plan), options.decode(task.options)
        if chosen.api:
            handler, step_s = self._handler(chosen.api), call_timeout_s(stored)
            return api_lines.LineRunner(handler, step_s, self._pause, self._slicer, self._in_thread).run(task)
        if task.rules and task.rules != rules_of(stored):
            raise InvalidArgument("the model's input signature changed while the job was running: submit the job again")
        if not 0 <= task.first < task.last:
            raise InvalidArgument(f"a task has at least one row, not [{task.first}, {task.last})")
        source = self._open(task, task.rules, plan)
        tally, budget, timing, first = Tally(), Budget(), TimingTotal(), task.first
        params, may_succeed = parameters.bind(stored.parameters, chosen.params), False
        encoder = encoding.Encoder(columnar=chosen.columnar)
        with TaskOutput(task.out_path, task.inline) as out:
            if chosen.columnar:
                out.write(results.MAGIC)
            while first < task.last:
                if self._pause():
                    raise Cancelled("the task was cancelled")
                started = time.perf_counter_ns()
                with self._as_job(task, plan, params):
                    predict = self._predict_whole if plan.one_call else self._predict_chunk
                    count, chunk, found = predict(source, first, task, budget)
                tally.add(first, count, found.errors)
                timing.measure((time.perf_counter_ns() - started) // 1000 // count, count)
                for block in encoder.add(first, chunk.ids, found, chunk.kept):
                    out.write(block)
                took_s = (time.perf_counter_ns() - started) / 1e9
                self._slicer.on_chunk(SLICE_S if stored.stepwise else took_s, time.monotonic())
                if first not in task.bad and not plan.one_call:
                    self._chunk_size.took(count, took_s, model_s=self._model_s, columns=_columns(chunk, plan, stored))
                first += count
                if (
                    tally.is_hopeless
                    and not may_succeed
                    and not (may_succeed := self._takes_any(source, first, task, plan, params))
                ):
                    break
            for block in encoder.finish():
                out.write(block)
        tally.check(() if stored.inputs[0].columns else chosen.keep)
        new = None if self._model.signature is stored else self._model.signature
        return Ran(tally.done, tally.errors, out.size, timing.record(), new, tally.out_of_memory, out.content)

    def _takes_any(self, source: Reader, first: int, task: Run, plan: Plan, params: dict[str, Any]) -> bool:
        """Whether the rest of a task is worth running, although the model has rejected all rows so
        far. Finding out that each of thousands fails would keep other jobs waiting for minutes."""
        step = 0 if self._model.signature.stepwise else (task.last - first) // ALONE_MAX
        for row in range(first, task.last, step) if step > 1 else ():
            if self._pause():
                raise Cancelled("the task was cancelled")
            with self._as_job(task, plan, params):
                if (
                    row not in task.bad
                    and not self._model.predict_columns(_read(source, row, row + 1, Budget()), task.rules).errors
                ):
                    return True
        return step <= 1

    @contextmanager
    def _as_job(self, task: Run, plan: Plan, params: dict[str, Any]) -> Iterator[None]:
        """Give the model the job's verdict and parameters, and keep a verdict that its rows reach.
        Raises InvalidArgument if that shows too late that they belong together."""
        model, stored, watcher = self._model, self._model.signature, self._model.watcher
        is_undecided = plan.verdict is not None and plan.verdict.batched is None
        known = self._verdict[1] if is_undecided and self._verdict and self._verdict[0] == task.path else stored
        before = model.signature = verdicts.signature_of_job(known, plan.verdict)
        model.params, model.watcher = params, None if task.only_timed else watcher
        try:
            yield
        finally:
            found, model.signature, model.watcher = model.signature, stored, watcher
        if found.batched is before.batched and found.outputs == before.outputs:
            return
        if plan.verdict is None or verdicts.applies_to_version(stored, found):
            model.signature = found
        elif verdicts.with_verdict(plan, found).one_call:
            raise InvalidArgument(FOUND_LATE)
        else:
            self._verdict = task.path, found

    def _predict_chunk(self, source: Reader, first: int, task: Run, budget: Budget) -> tuple[int, Chunk, Results]:
        """The next rows: their count, the chunk and its results."""
        known_error = task.bad.get(first)
        rows = self._model.rows_max if task.only_timed else self._chunk_rows()  # time exactly one call
        last = min([first + rows, task.last, *(i for i in task.bad if i > first)])
        chunk = _read(source, first, last if known_error is None else first + 1, budget)
        if known_error is not None:
            return 1, chunk, Results({}, {0: Rejected(known_error, known_error)})
        began_s = time.perf_counter()
        if isinstance(self._model, PredictorModel) and self._model.signature.stepwise:
            found = self._predict_in_steps(self._model, chunk)
        else:
            found = self._model.predict_columns(chunk, task.rules)
        self._model_s = time.perf_counter() - began_s
        return len(chunk.ids), chunk, found

    def _predict_in_steps(self, model: PredictorModel, chunk: Chunk) -> Results:
        def between() -> None:
            self._slicer.on_chunk(SLICE_S, time.monotonic())
            if self._pause():
                raise Cancelled("the task was cancelled")

        signature, params = model.signature, model.params
        groups, bad = self._in_thread(lambda: feeds(chunk, signature))
        model.params = params  # an online request may have replaced them
        positions = [position for group in groups for position in group.indices]
        found = dict(zip(positions, model.stepwise_rows(groups).run(between), strict=True)) | bad
        return Results.of_rows([found[position] for position in range(len(chunk.ids))])

    def _chunk_rows(self) -> int:
        """How many rows to read and run next."""
        model = self._model
        # More rows make the check more reliable, and a stepwise model pauses within a chunk.
        if model.signature.batched is None or model.signature.stepwise:
            return model.rows_max
        batch, seconds = model.signature.batch or 1, self._slicer.chunk_s(time.monotonic())
        return min(model.rows_max, -(-self._chunk_size.rows(seconds) // batch) * batch)

    def _predict_whole(self, source: Reader, first: int, task: Run, budget: Budget) -> tuple[int, Chunk, Results]:
        """All rows of the task in one call. Raises BatchRejected."""
        signature, rows, chunks = self._model.signature, range(first, task.last), list[Chunk]()
        parts: merging.Groups = []
        for chunk in _chunks(source, rows, budget):
            groups, bad = feeds(chunk, signature)
            for index, error in sorted(bad.items()):  # its neighbours would get other outputs without it
                raise InvalidArgument(f"the model needs all rows in one call, but row {chunk.ids[index]} {error.error}")
            parts += [(group, group.indices) for group in groups]
            chunks.append(Chunk(chunk.ids, (), chunk.kept))
        whole, parts = Chunk.joined(chunks), merging.merge([parts], signature)
        if len(parts) > 1:
            raise InvalidArgument("the model needs all rows in one call, but they have different shapes")
        try:
            return len(rows), whole, Results(self._model.predict_whole(parts[0][0]), {})
        except Resized as resized:
            if whole.kept is not None or rows != range(source.count()):
                raise InvalidArgument(
                    f"{resized}, but kept columns and a batch size need one for each row"
                ) from resized
            return len(rows), Chunk(range(resized.count), ()), Results(resized.columns, {})
        except BatchRejected as error:  # another attempt would end alike, unless memory was short
            raise error if is_oom(error.reason) else InvalidArgument(str(error)) from error.__cause__


def _width(plan: Plan, signature: Signature) -> int:
    """The values that the model gets for each row."""
    return len(plan.schema) if plan.schema else sum(row_size(spec) or 1 for spec in signature.inputs)


def _columns(chunk: Chunk, plan: Plan, signature: Signature) -> int:
    """How many were read or kept one by one."""
    read = _width(plan, signature) if isinstance(chunk.rows, Converted) else 0
    return max(read, 0 if chunk.kept is None else int(chunk.kept.num_columns))


def _count_truncated(
    model: PredictorModel, count: int, read: Callable[[Sequence[range]], list[Chunk]]
) -> tuple[int, int]:
    """How many rows are too long, and how many were looked at in the time for it."""
    truncated, seen, deadline_s = 0, 0, time.monotonic() + COUNT_S
    while seen < count and (not seen or time.monotonic() < deadline_s):
        rows = range(seen, min(count, seen + COUNT_ROWS))
        truncated, seen = truncated + sum(map(model.count_truncated, read([rows]))), rows.stop
    return truncated, seen


def _chunks(source: Reader, rows: range, budget: Budget) -> Iterator[Chunk]:
    first = rows.start
    while first < rows.stop:
        chunk = _read(source, first, rows.stop, budget)
        first += len(chunk.ids)
        yield chunk


def _read(source: Reader, first: int, last: int, budget: Budget) -> Chunk:
    chunk = source.read(first, last, budget)
    if not chunk.ids:
        raise InvalidArgument(f"the input ends before row {first} of the task")
    return chunk
