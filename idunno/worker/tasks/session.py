"""The calls that a task makes to one model while it holds a process."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.ipc.control import Count, RowCount, Run, Sample, Sampled, Survey, TaskResult, Upcoming
from idunno.jobs.datasets.pieces import Scoring
from idunno.models import plans
from idunno.models.batching import IF_INDEPENDENT
from idunno.worker.hosting.host import ModelHost
from idunno.worker.processes.runner import ModelDied
from idunno.worker.tasks.poison_rows import PoisonRows, Processes, run_task
from idunno.worker.tasks.state import TaskState

ONE_CALL_S: Final = 3600.0
"""The timeout of a job that is a single call of the model."""
CALLS_S: Final = 86_400.0
"""The timeout of a task of the OpenAI API, or of a stepwise model: a batch's window. The process
has a timeout for each of its steps (runner/jobs/api_lines.py, runner/interface/calls.py)."""
SLOWDOWN_MAX: Final = 10
"""A split may take this many times as long as the sample predicts, beyond any task's timeout."""
CRASHES_MAX: Final = 2
"""How often a sample that kills the process is tried again on other rows."""


class InputFile(msgspec.Struct, frozen=True):
    """A local file with rows for a model, and how they are read."""

    path: str
    kind: str
    options: bytes
    split: Scoring | None = None  # set if it is a split of a dataset
    row_s: float = 0.0  # a row's time in the dataset's sample

    def request(self, count: RowCount, rows: range, out_path: str) -> Run:
        """The request to run these rows as they were counted."""
        request = Run(self.path, self.kind, rows.start, rows.stop, out_path, count.rules)
        return replace(request, options=self.options, plan=count.plan, split=self.split)


class ModelSession:
    """A task's use of a model's process, and of those that replace it if rows kill it."""

    def __init__(self, state: TaskState, host: ModelHost, processes: Processes) -> None:
        self._state, self._host, self._processes = state, host, processes

    async def survey(self, request: Survey) -> list[tuple[int, int]] | None:
        runner = await self._processes.living()
        return (await runner.survey(request, timeout_s=self._processes.limit_s)).ranges

    async def count(self, file: InputFile, rules: str, *, is_part: bool = False) -> RowCount:
        """Count the rows, and store what they show about the model's batching."""
        runner = await self._processes.living()
        request = Count(file.path, file.kind, rules, file.options, file.split, is_part)
        self._rehearse(request)
        count = await runner.count(request, timeout_s=self._processes.limit_s)
        if count.signature is not None:
            await self._host.queue.store_batching(count.signature, runner)
        return count

    async def sample(self, request: Sample) -> Sampled:
        """Find a dataset's types and cost, on other rows if the first ones kill the process."""
        while True:
            try:
                return await (await self._processes.living()).sample(request, timeout_s=self._processes.limit_s)
            except ModelDied as death:
                if death.killed or request.crashes == CRASHES_MAX:
                    raise
                request = replace(request, crashes=request.crashes + 1)

    def announce(self, upcoming: Upcoming) -> None:
        if self._processes.runner is not None:
            self._processes.runner.announce(upcoming)

    async def time(self, request: Run) -> TaskResult:
        """Run rows only to measure them."""
        runner, request = await self._processes.living(), replace(request, only_timed=True)
        self._rehearse(request)
        result = await runner.run(request, timeout_s=self._processes.limit_s)
        if result.signature is not None:  # the batch-invariance check has inflated the time
            await self._host.queue.store_batching(result.signature, runner)
            result = await runner.run(request, timeout_s=self._processes.limit_s)
        return result

    async def run(self, request: Run, row_s: float, offset: int = 0) -> TaskResult:
        """Run the rows, and search for those that kill the process. `row_s`: as in InputFile.
        `offset`: what the lease's numbers of poison rows exceed the request's by."""
        processes, rows = self._processes, range(request.first, request.last)
        if self._state.lease.is_dataset and not request.only_timed:
            request = replace(request, with_notes=True)
        processes.limit_s += min(CALLS_S, SLOWDOWN_MAX * row_s * self._state.times.queries)
        if plans.decode(request.plan).one_call:  # no row can be blamed, and its time predicts no other task's
            return await self._run_in_one_call(request)
        if (turns := self._state.turns) is not None:
            request = replace(request, turn_s=turns.begin_run(len(rows)))
            processes.next_turn = partial(turns.next_turn, self._state.ticket)
        suspects = [row - offset for row in self._state.lease.poison if row - offset in rows]
        result = await run_task(processes, request, suspects)
        new, runner = result.signature, processes.runner
        if new is not None and runner is not None and not await self._host.queue.store_batching(new, runner):
            result = await run_task(processes, request, suspects)
        if turns is not None:
            turns.end_run()
        if not request.only_timed:
            self._host.cost.record(result.timing)
        is_group = request.split is not None and request.split.piece.is_table_group  # its files may fail alone
        if (returned := result.done + result.errors) != len(rows) and not (is_group and result.file_rows):
            model = self._host.key[0]
            raise ModelFailed(f"the process of model {model} returned {returned} rows for a task of {len(rows)}")
        return result

    async def _run_in_one_call(self, request: Run) -> TaskResult:
        """Smaller calls may stay within the limits that have ended this one."""
        try:
            return await self._processes.run(request)
        except ModelDied as death:
            signature = self._host.signature
            if death.killed or (signature is not None and signature.batching.rows_interact):
                raise
            text = f"the model got all rows in one call; {IF_INDEPENDENT}: {death}"
            raise ModelDied(text, death.exit_reason, killed=False) from death

    def _rehearse(self, request: Count | Run) -> None:
        lease, signature = self._state.lease, self._host.signature
        if signature is not None and signature.batching.whole:  # no second process will get a task
            return
        if self._state.is_plan and not (lease.is_dataset or lease.pipeline):  # their files do not last
            self._host.starter.standby.rehearse(self._host.key, request)


@asynccontextmanager
async def open_session(
    state: TaskState, host: ModelHost, *, is_one_call: bool = False, has_steps: bool = False
) -> AsyncIterator[ModelSession]:
    """Hold a process of the model. Its timeout allows for at least one call of the maximum
    duration."""
    limit_s = max(state.context.task_limit_s, ONE_CALL_S if is_one_call else 0)
    limit_s += 0 if (signature := host.timed_signature) is None else signature.timeout_s
    with state.context.slots.lending(state.ticket):
        runner = await host.queue.acquire()
    processes = Processes(host.queue, runner, state.unpaused_s, CALLS_S if has_steps else limit_s)
    if state.phase == "computing" and state.computing_from_s is None:
        state.computing_from_s = state.clock()
    done = False
    try:
        yield ModelSession(state, host, processes)
        done = True
    except asyncio.CancelledError, PoisonRows:
        done = True  # we stopped or killed the process, or a row did: the model did not crash by itself
        raise
    finally:
        if processes.runner is not None:
            host.queue.release(processes.runner, done=done)
