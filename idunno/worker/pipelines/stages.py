"""Makes the calls that take a task's rows through an application (decision 65).

Rule 1: the node only passes files. A director (runner/pipelines/) names each call.
Rule 2: a task holds one model and one slot at a time, so tasks never wait for each other's memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import cached_property
from typing import NamedTuple
from weakref import WeakValueDictionary

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed, NotReady, RowsInteract
from idunno.base.latency import timing_of
from idunno.ipc.control import Continue, Direct, Directed, RowCount, StepCall, TaskResult
from idunno.jobs.datasets.pieces import Scoring
from idunno.jobs.pipeline import Pipeline
from idunno.models import plans
from idunno.models.results import column_labels
from idunno.models.signature import RULES, Signature, rules_of
from idunno.worker.datasets.inspector import Inspector
from idunno.worker.datasets.scratch import Scratch
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.runner import ModelDied, Runner, RunnerFactory
from idunno.worker.tasks.leased_task import PLAN, LeasedTask
from idunno.worker.tasks.poison_rows import PoisonRows, no_rows


class Directors:
    """The processes that direct a node's tasks: at most one for each task that it holds. The limit
    of one for each slot is by job, so that a job of slow tasks blocks no other."""

    def __init__(self, spawn: RunnerFactory) -> None:
        self._spawn = spawn
        self._all: list[Inspector] = []
        self._free: list[Inspector] = []
        self._turns: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()  # by job

    @asynccontextmanager
    async def take(self, job: str, slots: int) -> AsyncIterator[Runner]:
        async with self._turns.setdefault(job, asyncio.Semaphore(slots)):
            if not self._free:
                self._all.append(Inspector(self._spawn))
            director = self._free.pop() if self._free else self._all[-1]
            try:
                async with director.process() as runner:
                    yield runner
            finally:
                self._free.append(director)

    async def stop(self) -> None:
        for director in self._all:
            await director.stop()


class Input(NamedTuple):
    """A file, as one model reads it."""

    path: str
    kind: str
    rows: int  # that it must have
    counted: RowCount | None = None  # None: it is counted before it is run
    split: Scoring | None = None


class Passed(NamedTuple):
    """The outcome of taking rows through all stages."""

    ran: TaskResult
    directed: Directed
    largest_bytes: int  # of a model's output


class StagedTask(LeasedTask):
    _directors: Directors
    _is_whole = False  # the task's rows may affect each other
    _whole_rows = 0  # as in PlanDone, by the models that were counted so far
    _extra_s = 0.0  # beyond the timeout of each call

    @property
    def _pipeline(self) -> Pipeline:
        assert self.lease.pipeline is not None
        return self.lease.pipeline

    def _host_of(self, step: int) -> ModelHost:
        """Raises NotReady."""
        model, version = key = self._pipeline.steps[step].key
        host = self._context.host(key)
        if host is None or not host.is_serving:
            raise NotReady(f"model {model} version {version} is not held here")
        return host

    @cached_property
    def _signatures(self) -> list[Signature]:
        """Of each step, with the labels that a gateway has. Raises NotReady."""
        signatures = [self._host_of(step).signature for step in range(len(self._pipeline.steps))]
        assert all(signatures), "a model that serves has one"
        return [replace(signature, labels=column_labels(signature)) for signature in signatures if signature]

    @contextmanager
    def _naming(self, step: int, offset: int = 0) -> Iterator[None]:
        """Errors name the stage. `offset`: as in `_run_rows`."""
        where = self._pipeline.where(self._pipeline.steps[step].stage, self._pipeline.steps[step])
        try:
            yield
        except PoisonRows as error:
            raise PoisonRows([row + offset for row in error.queries], f"{where}: {error.last}") from error
        except ModelFailed as error:
            raise ModelFailed(f"{where}: {error}") from error
        except RowsInteract:
            raise
        except InvalidArgument as error:
            raise InvalidArgument(f"{where}: {error}") from error

    async def _pass(self, inputs: Sequence[Input], rows: range, chosen: bytes, split: Scoring | None = None) -> Passed:
        """Write the task's output for these rows. `inputs`: one for each step that reads the job's.
        Its time leaves out waits and loads."""
        scratch, local, clock = Scratch(self._context), self._context.disk.local_path, asyncio.get_running_loop().time
        request: Direct | Continue = Direct(
            self._pipeline, self._signatures, rows.start, rows.stop, chosen, split, self.lease.task == PLAN
        )
        took_s, largest, last_step = 0.0, 0, -1
        async with (
            AsyncExitStack() as files,
            self._directors.take(self.lease.job, self._context.slot_count) as director,
        ):
            while True:
                # A process keeps its inputs open by their paths, so each needs a new one.
                written, began_s = await files.enter_async_context(scratch.file()), clock()
                directed = await director.direct(request, local(written), timeout_s=self._context.task_limit_s)
                took_s += clock() - began_s
                if (call := directed.call) is None:
                    await self._context.disk.rename(written, self._out_path)
                    break
                if not last_step < call.step < len(self._pipeline.steps):
                    raise ModelFailed(f"the director of application {self._pipeline.name} broke the protocol")
                out, last_step = local(await files.enter_async_context(scratch.file())), call.step
                if call.step < len(inputs):
                    size, call_s = await self._call(call, inputs[call.step], rows, out)
                else:
                    source = Input(local(written), call.kind, call.rows)
                    size, call_s = await self._call(call, source, range(call.rows), out, rows.start)
                took_s += call_s
                largest = max(largest, size)
                request = Continue(out)
        timing = timing_of([(round(took_s * 1e6 / len(rows)), len(rows))] if rows else [])
        return Passed(
            TaskResult(len(rows) - directed.errors, directed.errors, directed.size, timing), directed, largest
        )

    async def _call(self, call: StepCall, source: Input, rows: range, out: str, offset: int = 0) -> tuple[int, float]:
        """Returns the bytes of the model's output, and the seconds that it took."""
        host, clock = self._host_of(call.step), asyncio.get_running_loop().time

        async def run(runner: Runner, first: int, last: int, bad: dict[int, str], timeout_s: float) -> TaskResult:
            return await runner.run(
                source.path,
                source.kind,
                first,
                last,
                out,
                timeout_s=timeout_s,
                rules=counted.rules,
                bad=bad,
                only_timed=self.lease.task == PLAN,
                skipped=call.skipped,
                options=call.options,
                plan=counted.plan,
                split=source.split,
            )

        with self._naming(call.step, offset):
            async with self._slot(host), self._process(host, run, self._call_s(host)) as (runner, processes):
                began_s = self._begin_computing()
                counted = source.counted or await self._count_for(runner, call, source)
                if counted.queries != source.rows:
                    raise InvalidArgument(f"it read {source.rows} rows as {counted.queries}")
                if counted.whole_rows and not self._is_whole:
                    raise RowsInteract
                ran = await self._run_rows(host, processes, rows, plans.decode(counted.plan), offset)
                return ran.size, clock() - began_s

    async def _count_for(self, runner: Runner, call: StepCall, source: Input) -> RowCount:
        """Counting also checks the model on some rows. If one of them kills the process, the run
        finds it."""
        try:
            return await self._count_in(runner, call.step, source, call.options)
        except ModelDied as death:
            if death.killed or source.split is not None:
                raise
        signature = self._signatures[call.step]
        plan = plans.Plan(plans.Verdict.of(signature.batching))
        return RowCount(source.rows, rules_of(signature), plan=plans.encode(plan))

    async def _count(self, step: int, source: Input, chosen: bytes = b"") -> RowCount:
        host = self._host_of(step)
        with self._naming(step):
            async with self._slot(host), self._process(host, no_rows, self._call_s(host)) as (runner, _):
                self._begin_computing()
                return await self._count_in(runner, step, source, chosen)

    async def _count_in(self, runner: Runner, step: int, source: Input, chosen: bytes) -> RowCount:
        host = self._host_of(step)
        counted = await runner.count(
            source.path,
            source.kind,
            timeout_s=self._call_s(host),
            rules=RULES,
            options=chosen,
            may_plan=True,
            is_part=step >= len(self._pipeline.readers),
            split=source.split,
        )
        if counted.signature is not None:
            await host.store_batching(counted.signature, runner)
        self._whole_rows = min(filter(None, (self._whole_rows, counted.whole_rows)), default=0)
        return counted

    def _call_s(self, host: ModelHost) -> float:
        return self._timeout_s(host, is_one_call=self._is_whole, has_steps=host.is_stepwise) + self._extra_s

    def _begin_computing(self) -> float:
        """Returns the time."""
        now_s = asyncio.get_running_loop().time()
        if self.state == "queued":
            self._step("slot")
            self._computing_from_s = now_s
        return now_s

    def _note(self, of_readers: Sequence[str]) -> str:
        return "; ".join(
            f"{step.name}: {note}" for step, note in zip(self._pipeline.readers, of_readers, strict=True) if note
        )
