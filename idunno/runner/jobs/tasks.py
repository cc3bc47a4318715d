"""Runs the tasks of jobs in the model's process: read, run, encode."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing

from msgspec.structs import replace

from idunno.base.errors import Cancelled, IdunnoError, InvalidArgument, ModelFailed, RowsInteract
from idunno.base.latency import TimingTotal
from idunno.inputs.common.rows import Budget, Chunk, Converted, Reader
from idunno.inputs.tensors.feeds import feeds
from idunno.ipc.chunk_size import TaskChunkSize
from idunno.ipc.control import Run, TaskResult, around
from idunno.jobs.datasets.notes import Notes
from idunno.models import options, parameters, plans, results
from idunno.models.batching import IF_INDEPENDENT, BatchPolicy, Reason
from idunno.models.plans import Plan
from idunno.models.signature import Signature, rules_of
from idunno.plugins.runtimes.registry import on_all_cores
from idunno.runner.batching import merging
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.batching.rejections import ALONE_MAX, is_oom
from idunno.runner.encoders.blocks import BlockEncoder, Encoder
from idunno.runner.interface import stepwise, timeouts
from idunno.runner.interface.calls import SLICE_S
from idunno.runner.interface.model import (
    BatchRejected,
    CallContext,
    Observer,
    Rejected,
    Resized,
    Results,
    Unit,
    handler_of,
)
from idunno.runner.jobs import api_lines, verdicts
from idunno.runner.jobs.ahead import Ahead, BegunChunk, Place
from idunno.runner.jobs.chunks import run_chunk
from idunno.runner.jobs.field_notes import ConstantOutput
from idunno.runner.jobs.model_notes import noting
from idunno.runner.jobs.sources import InThread, Skipping, Sources, read_chunk, read_chunks, row_width
from idunno.runner.jobs.tally import Tally, with_advice
from idunno.runner.jobs.task_output import TaskOutput
from idunno.runner.jobs.time_slicer import LAST_CHUNK_RATIO, TimeSlicer
from idunno.runner.jobs.turns import Turns


class Tasks:
    """What the tasks of one model's process share. `pause` is called before each chunk. It may
    serve online requests, and returns whether the task must end."""

    def __init__(
        self,
        pause: Callable[[], bool],
        slicer: TimeSlicer,
        in_thread: InThread,
        turns: Turns | None = None,
        ahead: Ahead | None = None,
    ) -> None:
        self.turns, self.ahead = turns or Turns(), ahead or Ahead()
        self.pause, self.slicer, self.in_thread = pause, slicer, in_thread
        self.sources, self.chunk_size = Sources(in_thread), TaskChunkSize()
        self.verdict: tuple[str, BatchPolicy] | None = None  # an input, and what its tasks have found

    def run(self, model: BatchedModel, task: Run, observer: Observer | None = None) -> TaskResult:
        """The result has a signature if the task's rows have decided how the version is batched."""
        try:
            ran = self._run(model, task, observer)
        except BatchRejected as error:
            raise with_advice(error, model.signature) from error.__cause__
        except BaseException:
            self.ahead.cancel()
            raise
        self.ahead.on_task_done(time.monotonic())
        more: list[TaskResult] = []
        for first, last in task.more if ran.content else ():
            if (ran, *more)[-1].signature is not None:  # the others must run by that verdict
                break
            other = replace(task, first=first, last=last, out_path="", more=[], has_neighbours=False)
            try:  # without a path, an output that is not inline is an OSError
                more.append(self._run(model, other, observer))
            except (IdunnoError, OSError, MemoryError):  # it is run again alone, and reports its error then
                break
        return replace(ran, more=more)

    def _run(self, model: BatchedModel, task: Run, observer: Observer | None) -> TaskResult:
        chosen = options.decode(task.options)
        if api := chosen.api:
            self.ahead.cancel()
            handler, step_s = handler_of(model, api, model.context()), timeouts.call_s(model.signature)
            lines = api_lines.LineRunner(handler, step_s, self.pause, self.slicer, self.in_thread)
            return lines.run(task, model.signature.concurrency)
        if task.rules and task.rules != rules_of(model.signature):
            raise InvalidArgument("the model's input signature changed while the job was running: submit the job again")
        if not 0 <= task.first < task.last:
            raise InvalidArgument(f"a task has at least one row, not [{task.first}, {task.last})")
        plan = plans.decode(task.plan)
        source = self.sources.open(task, model.signature, task.rules, plan)
        if model.policy.whole and not plan.one_call and source.count() > 1:
            raise RowsInteract("an earlier release has split the job, but the model needs one call: submit it again")
        encoder = BlockEncoder(columnar=chosen.columnar, typed=chosen.typed)
        try:
            return Task(self, model, task, source, None if task.only_timed else observer).run(encoder)
        except RowsInteract:
            if task.split is not None or task.skipped is not None or task.last - task.first < source.count():
                raise
        # The task is the whole job, so it can still be one call.
        whole = verdicts.with_verdict(plan, model.policy.interacting("the output").in_one_call())
        return self._run(model, replace(task, plan=plans.encode(whole)), observer)


class Task:
    def __init__(self, tasks: Tasks, model: BatchedModel, task: Run, source: Reader, observer: Observer | None) -> None:
        self._tasks, self._model, self._task = tasks, model, task
        self._plan, self._chosen = plans.decode(task.plan), options.decode(task.options)
        self._source: Reader = Skipping(source, task.skipped) if task.skipped and task.skipped.bits else source
        self._budget, self.notes = Budget(), Notes()
        self._model_s = 0.0  # of the last chunk
        self._for_version: Signature | None = None
        params, contributions = parameters.for_model(model.signature, self._chosen.params)
        self._chunk_size = TaskChunkSize() if contributions else tasks.chunk_size  # they take far longer
        unit = Unit.ONE_CALL if self._plan.one_call else Unit.CHUNK
        self._constant = ConstantOutput(observer)
        if task.with_notes and model.signature.route:
            observer = self._constant
        self.context = CallContext(
            model.signature,
            self._first_policy(),
            params,
            unit,
            observer=noting(model, self.notes, observer) if task.with_notes else observer,
            contributions=contributions,
            typed=self._chosen.typed,
        )

    def run(self, encoder: Encoder) -> TaskResult:
        task, signature, first = self._task, self._model.signature, self._task.first
        tally, timing = Tally(), TimingTotal()
        may_succeed = False
        with TaskOutput(task.out_path, task.inline) as out:
            if self._chosen.columnar:
                out.write(results.MAGIC)
            while first < task.last:
                self._tasks.turns.wait_if_over()
                self._pause()
                started = time.perf_counter_ns()
                count, chunk, found = self._run_whole() if self._plan.one_call else self._run_next(first)
                tally.add(first, count, found.errors)
                timing.measure((time.perf_counter_ns() - started) // 1000 // count, count)
                for block in encoder.add(first, chunk.ids, found, chunk.kept):
                    out.write(block)
                took_s = (time.perf_counter_ns() - started) / 1e9
                self._tasks.slicer.on_chunk(SLICE_S if signature.stepwise else took_s, time.monotonic())
                self._tasks.turns.on_chunk(count, took_s)
                if first not in task.bad and not self._plan.one_call:
                    columns = _columns(chunk, self._plan, signature)
                    self._chunk_size.took(count, took_s, model_s=self._model_s, columns=columns)
                first += count
                if tally.is_hopeless and not may_succeed and not (may_succeed := self._takes_any(first)):
                    break
            for block in encoder.finish():
                out.write(block)
        # A small file may have only bad rows. The sample has shown that the model takes others.
        # So may the few rows of a task that an application sends to this model.
        is_split = task.split is not None and task.last - task.first == self._source.count()
        is_suspect = tally.is_all_rejected and not (is_split or task.skipped)
        if tally.is_hopeless or tally.out_of_memory or (is_suspect and not self._takes_neighbour()):
            tally.check()
        if note := self._constant.note():
            self.notes.add(note)
        result = TaskResult(
            tally.done, tally.errors, out.size, timing.record(), self._for_version, tally.out_of_memory, out.content
        )
        return replace(result, notes=self.notes.counted())

    def _pause(self) -> None:
        if self._tasks.pause():
            raise Cancelled("the task was cancelled")

    def _run_next(self, first: int) -> tuple[int, Chunk, Results]:
        """The next rows: their count, the chunk and its results."""
        task = self._task
        if (known_error := task.bad.get(first)) is not None:
            chunk = read_chunk(self._source, first, first + 1, self._budget)
            return 1, chunk, Results({}, {0: Rejected(known_error, known_error)})
        if self._model.signature.stepwise:
            begun = self._tasks.ahead.take(self._place(first)) or self._begin(first)
            chunk, began_s = begun.chunk, time.perf_counter()
            found = self._run_in_steps(begun)
        else:
            chunk, began_s = read_chunk(self._source, first, self._chunk_end(first), self._budget), time.perf_counter()
            found = self._run_chunk(chunk)
        self._model_s = time.perf_counter() - began_s
        return len(chunk.ids), chunk, found

    def _chunk_end(self, first: int) -> int:
        task = self._task
        return min([first + self._chunk_rows(task.last - first), task.last, *(i for i in task.bad if i > first)])

    def _chunk_rows(self, left: int) -> int:
        policy = self.context.policy
        most = self._model.chunk_rows(policy)
        seconds = min(self._tasks.slicer.chunk_s(time.monotonic()), self._tasks.turns.turn_s)
        if self.context.contributions:
            wanted = self._chunk_size.rows(seconds)
            return min(most, self._model.inner.explainer.chunk_rows(wanted))
        # More rows make the check more reliable, and a stepwise model pauses within a chunk.
        if self._task.only_timed or not policy.is_decided or self._model.signature.stepwise:
            return most
        size = policy.size or 1
        rows = self._chunk_size.rows
        count = left if left <= rows(seconds * LAST_CHUNK_RATIO) else rows(seconds)
        return min(most, -(-count // size) * size)

    def _run_chunk(self, chunk: Chunk) -> Results:
        found = run_chunk(self._model, chunk, self._task.rules, self.context)
        if found.policy is not None and found.policy is not self.context.policy:
            self._keep(found.policy)
        return found

    def _place(self, first: int) -> Place:
        return Place(self._task.path, self._task.options, self._task.plan, range(first, self._chunk_end(first)))

    def _begin(self, first: int) -> BegunChunk:
        place = self._place(first)
        chunk = read_chunk(self._source, first, place.rows.stop, self._budget)
        groups, bad = self._tasks.in_thread(lambda: feeds(chunk, self._model.signature))
        rows = stepwise.JobRows(stepwise.Rows(self._model, groups, self.context))
        return BegunChunk(place, chunk, rows, [position for group in groups for position in group.indices], bad)

    def _run_in_steps(self, begun: BegunChunk) -> Results:
        ahead, may_look_ahead = self._tasks.ahead, self._model.signature.is_engine
        with closing(begun.rows) as rows:
            while not rows.is_done:
                self._tasks.slicer.on_chunk(SLICE_S, time.monotonic())
                self._pause()
                if ahead.begun is not None:
                    ahead.begun.rows.advance(0.0)
                elif may_look_ahead and rows.has_begun_all:
                    may_look_ahead = self._look_ahead(begun.place.rows.start + len(begun.chunk.ids))
                rows.advance()
            return begun.results()

    def _look_ahead(self, following: int) -> bool:
        """Begin the chunk at this row, or else the upcoming task's first. False: this chunk must
        not try again."""
        ahead, task = self._tasks.ahead, self._task
        if task.bad:  # the search for a row that kills the process must run no others
            return False
        try:
            if following < task.last:
                ahead.begun = self._begin(following)
            elif (upcoming := ahead.upcoming()) is not None and upcoming.after == task.name:
                rows = replace(task, first=upcoming.first, last=upcoming.last)
                ahead.begun = Task(self._tasks, self._model, rows, self._source, None)._begin(rows.first)
        except (IdunnoError, OSError):  # that chunk reports it when its turn comes
            return False
        return True

    def _run_whole(self) -> tuple[int, Chunk, Results]:
        """All rows of the task in one call. Raises BatchRejected."""
        rows, chunks = range(self._task.first, self._task.last), list[Chunk]()
        parts: merging.Groups = []
        for chunk in read_chunks(self._source, rows, self._budget):
            groups, bad = feeds(chunk, self._model.signature)
            for index, error in sorted(bad.items()):  # its neighbours would get other outputs without it
                raise self._whole_error(f"row {chunk.ids[index]} {error.error}")
            parts += [(group, group.indices) for group in groups]
            chunks.append(Chunk(chunk.ids, (), chunk.kept))
        whole, parts = Chunk.joined(chunks), merging.merge([parts], self.context.policy)
        if len(parts) > 1:
            raise self._whole_error("the rows have different shapes")
        try:
            with on_all_cores():
                found = self._model.run(parts[0][0], self.context)
        except Resized as resized:
            if whole.kept is not None or rows != range(self._source.count()):
                raise InvalidArgument(f"{resized}, but kept columns and stages need one for each row") from resized
            return len(rows), Chunk(range(resized.count), ()), Results(resized.columns)
        except ModelFailed as error:  # another attempt would end alike, unless memory was short
            if not isinstance(error, BatchRejected):
                raise InvalidArgument(str(error)) from error
            raise error if is_oom(error.reason) else self._whole_error(str(error)) from error.__cause__
        sorts = found.policy is not None and found.policy.reason is Reason.SORTS
        if sorts and (whole.kept is not None or self._task.split is not None):
            raise InvalidArgument(
                "the model seems to sort its rows and reset their index, so outputs would get the wrong rows: keep the "
                'index in its code, or set batch = "request" in model.toml if they are in the order of the input'
            )
        return len(rows), whole, found

    def _whole_error(self, what: str) -> InvalidArgument:
        if self.context.policy.rows_interact:
            return InvalidArgument(f"the model needs all rows in one call, but {what}")
        return InvalidArgument(f"{what}; that fails all rows, since they are one call: {IF_INDEPENDENT}")

    def _takes_any(self, first: int) -> bool:
        """Whether the rest of the task is worth running, although the model has rejected all rows
        so far. Finding out that each of thousands fails would keep other jobs waiting for
        minutes."""
        step = 0 if self._model.signature.stepwise else (self._task.last - first) // ALONE_MAX
        for row in range(first, self._task.last, step) if step > 1 else ():
            self._pause()
            if (
                row not in self._task.bad
                and not self._run_chunk(read_chunk(self._source, row, row + 1, Budget())).errors
            ):
                return True
        return step <= 1

    def _takes_neighbour(self) -> bool:
        """Whether the model takes a row near the task's. So a small task gets the row errors that a
        large one would. Generated text takes too long to be thrown away."""
        task, context = self._task, replace(self.context, observer=None)
        for row in around(task.first, task.last) if task.has_neighbours and not context.signature.stepwise else ():
            if not task.first <= row < task.last and row < self._source.count():
                self._pause()
                chunk = read_chunk(self._source, row, row + 1, Budget())
                if not run_chunk(self._model, chunk, task.rules, context).errors:
                    return True
        return False

    # -- the scope of a verdict --------------------------------------------------------------------

    def _first_policy(self) -> BatchPolicy:
        """The plan's verdict, else what earlier tasks of the job have found, else the version's."""
        verdict, earlier = self._plan.verdict, self._tasks.verdict
        if verdict is not None and verdict.batched is None and earlier is not None and earlier[0] == self._task.path:
            return earlier[1]
        return self._model.policy_for(verdict)

    def _keep(self, found: BatchPolicy) -> None:
        before, self.context = self.context.policy, self.context.with_policy(found)
        if found.mode is before.mode and found.axes == before.axes:
            return
        if self._plan.verdict is None or verdicts.applies_to_version(self._model.policy, found):
            self._for_version = self._model.signature.with_batching(found)
        else:
            self._tasks.verdict = self._task.path, found


def _columns(chunk: Chunk, plan: Plan, signature: Signature) -> int:
    """How many were read or kept one by one."""
    read = row_width(plan, signature) if isinstance(chunk.rows, Converted) else 0
    return max(read, 0 if chunk.kept is None else int(chunk.kept.num_columns))
