# A task of a job whose input and output are in the store.
#
# Rule 1: the report carries an output of at most SMALL_BYTES_MAX. A larger one is stored under an
#         open put, whose id depends only on the attempt. One command of the scheduler commits the
#         put together with the task. The leader aborts a put that nobody commits, after a time.
from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import cached_property
from typing import Final

from idunno.base.disk import Buffer
from idunno.base.errors import NotReady
from idunno.base.latency import Timing
from idunno.coordinator.state_machine.schema.names import output_name
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX
from idunno.ipc.control import EDGE_BYTES, RowCount, TaskResult
from idunno.models import options, plans
from idunno.models.openai import GENERATING
from idunno.scheduler.core.common.messages import (
    PLAN_DONE,
    TASK_DONE,
    Lease,
    PlanDone,
    TaskDone,
)
from idunno.scheduler.core.dispatch.task_size import Cost
from idunno.sdfs.client.file_client import Uploaded, source_of
from idunno.sdfs.client.upload import Source
from idunno.worker.core.task_groups import grouped_with
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.runner import Runner
from idunno.worker.storage.cache import Part, Pin
from idunno.worker.tasks.leased_task import PLAN, LeasedTask, Report, TaskContext
from idunno.worker.tasks.poison_rows import Run

STORE_S: Final = 300.0
"""Timeout for storing an output: long enough to wait out elections and node restarts."""
INLINE_BYTES_MAX: Final = 96 * 1024
"""An output up to this size is returned through the pipe, which saves a millisecond; from 250 KB a
file is faster. The outputs of a full group of tasks fit into one frame."""
INDEXED_KINDS: Final = ("parquet", "npy")
"""Their headers or footers say where the rows are, so they can be planned without being fetched."""
SURVEY_BYTES_MIN: Final = 4 * EDGE_BYTES
"""The ends of a smaller input are in the same blocks as all the rest."""


class RunningTask(LeasedTask):
    def __init__(self, lease: Lease, context: TaskContext, cost_us: int) -> None:
        super().__init__(lease, context, cost_us)
        self._input_path = ""
        self._group_result: TaskResult | None = None  # its result, if it ran in another task's group

    async def _attempt(self) -> Report:
        lease, context = self.lease, self._context
        if (host := self._host()) is None:
            raise NotReady(f"model {lease.model} version {lease.model_version} is not held here")
        pin = await self._fetch(host)
        try:
            self._input_path = pin.path
            self._step("fetched")
            path = context.disk.local_path(pin.path)
            async with self._slot(host):
                self._step("slot")
                outcome = await self._compute(path)
        finally:
            pin.release()
        self._step("computed")
        context.on_computed()
        if isinstance(outcome, RowCount):
            self._step("stored")
            host = self._host()
            cost = host.cost.estimate if host is not None else Cost()
            done = PlanDone(
                context.me,
                lease.job,
                outcome.queries,
                outcome.rules,
                outcome.note,
                *cost,
                outcome.plan,
                outcome.whole_rows,
            )
            return PLAN_DONE, done, b""
        stored, body = await self._store(outcome)
        self._step("stored")
        return TASK_DONE, stored, body

    @cached_property
    def _plan(self) -> plans.Plan:
        """Raises InvalidArgument."""
        return plans.decode(self.lease.plan)

    @cached_property
    def _api(self) -> str:
        """Raises InvalidArgument."""
        return options.decode(self.lease.options).api

    def _limit_s(self, host: ModelHost) -> float:
        has_steps = bool(self._api or host.is_stepwise) and self.lease.task != PLAN
        return self._timeout_s(host, is_one_call=self._plan.one_call, has_steps=has_steps)

    async def _fetch(self, host: ModelHost) -> Pin:
        lease = self.lease
        if lease.task != PLAN:
            return await self._pin_rows(self._plan, lease.first, lease.last)
        if lease.input_kind not in INDEXED_KINDS or lease.input_size <= SURVEY_BYTES_MIN:
            return await self._pin(None)
        ends = await self._pin([(0, EDGE_BYTES), (lease.input_size - EDGE_BYTES, lease.input_size)])
        try:
            return await self._pin(await self._survey(host, self._context.disk.local_path(ends.path)))
        finally:
            ends.release()

    async def _survey(self, host: ModelHost, path: str) -> list[tuple[int, int]] | None:
        """The bytes that planning needs. Only the model's process may parse an input."""
        lease = self.lease
        limit_s = self._limit_s(host)
        async with self._slot(host), self._process(host, self._row_runner(path), limit_s) as (runner, _):
            surveyed = await runner.survey(
                path, lease.input_kind, timeout_s=limit_s, rules=lease.rules, options=lease.options
            )
        return surveyed.ranges

    async def _pin_rows(self, plan: plans.Plan, first: int, last: int) -> Pin:
        return await self._pin(None if plan.index is None else plan.index.ranges(first, last))

    async def _pin(self, ranges: Sequence[tuple[int, int]] | None) -> Pin:
        lease = self.lease
        name = f"{lease.input_name} version {lease.input_version}"
        part = Part(f"input.{lease.input_kind}", name, lease.input_size, tuple(lease.input_blocks))
        return await self._context.cache.pin_input(part, ranges, is_plan=lease.task == PLAN)

    async def _compute(self, path: str) -> TaskResult | RowCount:
        """Return the child's row count for PLAN, otherwise its result for the task."""
        lease, host = self.lease, self._held_host()
        if self._group_result is not None:
            host.cost.record(self._group_result.timing)
            return self._group_result
        limit_s = self._limit_s(host)
        async with self._process(host, self._row_runner(path), limit_s) as (runner, processes):
            self._computing_from_s = asyncio.get_running_loop().time()
            if lease.task != PLAN:
                return await self._run_rows(host, processes, range(lease.first, lease.last), self._plan)
            counted = await runner.count(
                path,
                lease.input_kind,
                timeout_s=limit_s,
                rules=lease.rules,
                options=lease.options,
                may_plan=lease.may_plan,
            )
            if counted.signature is not None:
                await host.store_batching(counted.signature, runner)
            if not counted.whole_rows and self._api not in GENERATING and not host.is_stepwise:
                await self._time_rows(host, runner, path, counted)
            return counted

    def _groupable(self) -> list[RunningTask]:
        """The tasks of the same input that wait for a slot."""
        return [
            other
            for other in self._context.all_tasks()
            if isinstance(other, RunningTask)
            and other.state == "queued"
            and other.model == self.model
            and other.lease.job == self.lease.job
            and other._input_path == self._input_path  # a large input has a file for each stretch
            and other.lease.task != PLAN
            and not other.lease.poison
            and other._group_result is None
        ]

    def take_result(self, ran: TaskResult) -> None:
        """Accept the result that another task's group computed."""
        if ran.signature is None and not ran.short and ran.done + ran.errors == self.lease.last - self.lease.first:
            self._group_result = ran

    async def _time_rows(self, host: ModelHost, runner: Runner, path: str, counted: RowCount) -> None:
        lease, out, limit_s = self.lease, self._context.disk.local_path(self._out_path), self._limit_s(host)

        async def run(queries: int, *, is_repeat: bool = False) -> Timing:
            (await self._pin_rows(plans.decode(counted.plan), 0, queries)).release()  # the task's own pin keeps them
            ran = await runner.run(
                path,
                lease.input_kind,
                0,
                queries,
                out,
                timeout_s=limit_s,
                rules=counted.rules,
                only_timed=True,
                options=lease.options,
                plan=counted.plan,
            )
            if ran.signature is not None:
                await host.store_batching(ran.signature, runner)
                if not is_repeat:  # the batch-invariance check has inflated the time
                    return await run(queries, is_repeat=True)
            return ran.timing

        await host.cost.measure(run, counted.queries)

    def _row_runner(self, path: str) -> Run:
        """A function that runs rows of the input at `path` in a process."""
        lease, out = self.lease, self._context.disk.local_path(self._out_path)

        async def run(runner: Runner, first: int, last: int, bad: dict[int, str], timeout_s: float) -> TaskResult:
            is_full_task = not bad and (first, last) == (lease.first, lease.last)
            others = grouped_with(self, self._groupable(), self._context.slot_count) if is_full_task else []
            ran = await runner.run(
                path,
                lease.input_kind,
                first,
                last,
                out,
                timeout_s=timeout_s,
                rules=lease.rules,
                bad=bad,
                inline=INLINE_BYTES_MAX,
                more=[(other.lease.first, other.lease.last) for other in others],
                options=lease.options,
                plan=lease.plan,
            )
            for other, result in zip(others, ran.more, strict=False):
                other.take_result(result)
            return ran

        return run

    async def _store(self, ran: TaskResult) -> tuple[TaskDone, bytes]:
        lease, context = self.lease, self._context
        put, blocks, body = "", [], ran.content
        self._has_file = len(body) < ran.size
        if ran.size > SMALL_BYTES_MAX:
            async with context.stores:
                uploaded = await (
                    self._upload_file(ran.size) if self._has_file else self._upload(source_of(body), ran.size)
                )
            put, blocks, body = uploaded.put, list(uploaded.blocks), b""
        elif self._has_file:
            body = await context.disk.read_all(self._out_path, bytes_max=SMALL_BYTES_MAX)
        done = TaskDone(context.me, lease.job, lease.task, put, ran.size, blocks, ran.done, ran.errors, ran.timing)
        return done, body

    async def _upload_file(self, size: int) -> Uploaded:
        file = await self._context.disk.open(self._out_path)
        offset = 0

        async def source(length: int) -> Buffer:
            nonlocal offset
            piece = await file.read(offset, length)
            offset += len(piece)
            return piece

        try:
            return await self._upload(source, size)
        finally:
            await file.close()

    async def _upload(self, source: Source, size: int) -> Uploaded:
        lease, context = self.lease, self._context
        return await context.files.upload(
            source,
            output_name(lease.job, lease.task),
            size=size,
            timeout_s=STORE_S,
            system=True,
            put=f"{lease.job[:64]}-{lease.task}-{lease.attempt}-{context.me}-{context.boot}",
        )
