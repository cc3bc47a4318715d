"""A task of an application's job whose input and output are in the store."""

from __future__ import annotations

import zlib
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.base.latency import Timing
from idunno.ipc.control import RowCount
from idunno.jobs.pipeline import params_by_step
from idunno.models import options, plans
from idunno.models.signature import RULES
from idunno.scheduler.core.common.messages import PLAN_DONE, TASK_DONE, Lease, PlanDone
from idunno.worker.hosting.query_cost import QueryCost
from idunno.worker.pipelines.stages import Directors, Input, Passed, StagedTask
from idunno.worker.tasks.leased_task import PLAN, Report, TaskContext
from idunno.worker.tasks.task import RunningTask

WARM_UP_ROWS: Final = 4
STEP_US: Final = 25_000
"""The least fixed cost that is assumed for each model. On a busy machine, probes miss the waits
between processes. Tasks that consist of these would seem long enough, and stay tiny."""
STEPWISE_ROWS: Final = 8
"""Of a task in which a later stage generates text, whose cost is not measured."""


class StagesPlan(msgspec.Struct, frozen=True):
    """The job's plan."""

    readers: bytes  # a RowCount for each, compressed, since their indexes of the input are alike
    is_whole: bool
    task_rows: int  # as in Plan, for the scheduler


def encode_plan(readers: Sequence[RowCount], is_whole: bool, task_rows: int) -> bytes:
    """If it is too large, the last readers do without their index and schema."""
    kept = [RowCount(counted.queries, counted.rules, plan=counted.plan) for counted in readers]
    for at in reversed(range(-1, len(kept))):
        content = msgspec.msgpack.encode(StagesPlan(zlib.compress(msgspec.msgpack.encode(kept)), is_whole, task_rows))
        if len(content) <= plans.BYTES_MAX:
            break
        kept[at] = replace(kept[at], plan=plans.encode(replace(plans.decode(kept[at].plan), index=None, schema=None)))
    return content


class PipelineTask(StagedTask, RunningTask):
    def __init__(self, lease: Lease, context: TaskContext, directors: Directors) -> None:
        super().__init__(lease, context, cost_us=0)
        self._directors = directors

    async def _attempt(self) -> Report:
        lease = self.lease
        if lease.task == PLAN:
            async with self._computing(None) as path:
                report: Report = PLAN_DONE, await self._plan_job(path), b""
        else:
            plan = msgspec.msgpack.decode(lease.plan, type=StagesPlan)
            readers = msgspec.msgpack.decode(zlib.decompress(plan.readers), type=list[RowCount])
            rows = range(lease.first, lease.last)
            self._is_whole = plan.is_whole or len(rows) == readers[0].queries
            async with self._computing(_ranges(readers, rows)) as path:
                passed = await self._pass_rows(path, readers, rows)
            report = TASK_DONE, *await self._store(passed.ran)
        self._step("stored")
        return report

    @asynccontextmanager
    async def _computing(self, ranges: Sequence[tuple[int, int]] | None) -> AsyncIterator[str]:
        """The path of the input, of which these bytes are there."""
        pin = await self._pin(ranges)
        try:
            self._step("fetched")
            yield self._context.disk.local_path(pin.path)
        finally:
            pin.release()
        self._step("computed")
        self._context.on_computed()

    async def _pass_rows(self, path: str, readers: Sequence[RowCount], rows: range) -> Passed:
        inputs = [Input(path, self.lease.input_kind, counted.queries, counted) for counted in readers]
        return await self._pass(inputs, rows, self.lease.options)

    async def _plan_job(self, path: str) -> PlanDone:
        self._is_whole = True  # the probes find out whether it has to be
        readers, cost = await self._count_readers(path), QueryCost()
        count = readers[0].queries

        async def probe(rows: int) -> Timing:
            return (await self._pass_rows(path, readers, range(min(count, rows)))).ran.timing

        task_rows = 0
        if any(signature.stepwise for signature in self._signatures):
            task_rows = min(filter(None, (plans.task_rows(counted.plan) for counted in readers)), default=STEPWISE_ROWS)
        elif count and not self._whole_rows:
            with suppress(ModelFailed):  # the tasks report it
                await probe(WARM_UP_ROWS)
                await cost.measure(probe, count)
        note = self._note([counted.note for counted in readers])
        plan = encode_plan(readers, bool(self._whole_rows), task_rows)
        call_us = max(cost.estimate.call_us, STEP_US * len(self._pipeline.steps))
        return PlanDone(
            self._context.me,
            self.lease.job,
            count,
            RULES,
            note,
            cost.estimate.query_us,
            call_us,
            plan,
            self._whole_rows,
        )

    async def _count_readers(self, path: str) -> list[RowCount]:
        """Raises InvalidArgument unless they agree on the rows."""
        chosen, steps = options.decode(self.lease.options), self._pipeline.readers
        if chosen.api:
            raise InvalidArgument(f"{self._pipeline.name} is an application, and the OpenAI API takes only models")
        source, params = (
            Input(path, self.lease.input_kind, 0),
            params_by_step(self._pipeline, self._signatures, chosen.params),
        )
        readers = [
            await self._count(step, source, options.encode(replace(chosen, params=params[step], columnar=True)))
            for step in range(len(steps))
        ]
        if len({counted.queries for counted in readers}) > 1:
            counts = ", ".join(f"{step.name} {counted.queries}" for step, counted in zip(steps, readers, strict=True))
            raise InvalidArgument(f"the models read different numbers of rows ({counts}): give a table with a header")
        return readers


def _ranges(readers: Sequence[RowCount], rows: range) -> list[tuple[int, int]] | None:
    """The bytes of the input that any of them needs. None: all."""
    ranges: list[tuple[int, int]] = []
    for counted in readers:
        index = plans.decode(counted.plan).index
        if index is None or (own := index.ranges(rows.start, rows.stop)) is None:
            return None
        ranges += own
    return list(dict.fromkeys(ranges))
