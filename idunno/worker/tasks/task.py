"""One task, from its lease to its report. It is composed of a source, a scorer and a sink.

Rule 1: a task is fetched, waits for a slot, is computed, stored and reported. It holds a slot
        and a process only while it is computed.
Rule 2: a task ends in one of four ways: the scheduler accepts its result; the scheduler accepts
        the report of its failed attempt; it is dropped (cancelled from outside); or it is given
        back untouched, because this worker does not hold its model now.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import DiskFailed, Exhausted, IdunnoError, InvalidArgument, NotFound, NotReady, RowsInteract
from idunno.base.text import one_line
from idunno.scheduler.core.common.messages import ATTEMPT_FAILED, AttemptFailed, Held, Lease
from idunno.worker.datasets.run import JobFailed
from idunno.worker.tasks.poison_rows import PoisonRows
from idunno.worker.tasks.scorers import OneModel, Scorer
from idunno.worker.tasks.sinks import DatasetParts, StoredBlocks
from idunno.worker.tasks.sources import DatasetInput, StoredInput
from idunno.worker.tasks.split_turns import SplitTurns
from idunno.worker.tasks.stages import Stages
from idunno.worker.tasks.state import Report, TaskContext, TaskState

log = logging.getLogger("idunno.worker")

ERROR_CHARACTERS_MAX: Final = 1_000
"""The length of an attempt's error that the ledger keeps."""


class Task:
    """The work on one lease. Run `run` as an asyncio task, and cancel that to drop the work."""

    def __init__(self, lease: Lease, context: TaskContext, cost_us: int) -> None:
        self.lease, self._context = lease, context
        self.state = TaskState(lease, context, cost_us)
        self.times = self.state.times
        self.held = Held(lease.job, lease.task, lease.attempt)
        self.models = ((lease.model, lease.model_version),) if lease.pipeline is None else lease.pipeline.versions
        self.task: asyncio.Task[None] | None = None
        self.given_back = False

    @property
    def held_with_times(self) -> Held:
        """`held`, with its rows and how long it has computed or queued. A dataset's planning and
        commit have no times, so the scheduler starts no second one beside a long one."""
        state = self.state
        held = self.held if state.turns is None else replace(self.held, rows=state.turns.rows)
        if state.phase == "fetching" or not state.needs_slot:
            return held
        if state.computing_from_s is None:
            return replace(held, queued_ms=int((state.clock() - self.times.ended_s) * 1000))
        return replace(held, computing_ms=max(1, int((state.unpaused_s() - state.computing_from_s) * 1000)))

    async def run(self) -> None:
        """Work until the lease is over. Raises only CancelledError."""
        try:
            await self._run()
        except NotReady as error:
            log.info("task given back", extra=self._log_fields(error))
            self.given_back, self.times.error = True, "given back"
        except IdunnoError as error:
            log.warning("task report rejected", extra=self._log_fields(error))
        finally:
            self.state.step("ended")
            if self.state.has_file:
                await self._remove_output()

    async def _run(self) -> None:
        try:
            report = await self._attempt()
        except NotReady:
            raise
        except IdunnoError as error:
            self.state.step("failed")
            self.times.error = error.code
            is_local = isinstance(error, (DiskFailed, Exhausted))
            # Other errors may quote the job's data, which logs never hold.
            message = str(error) if is_local else f"{error.code}: see the job's results"
            log.warning("attempt failed", extra=self._log_fields(error) | {"error": message})
            if is_local:
                self._context.back_off()
            await self._report_failure(error)
            return
        self.state.step("stored")
        await self._context.call_with_retries(*report)

    async def _attempt(self) -> Report:
        """Do the work. Raises NotReady when the task has to be given back, and any other
        IdunnoError for a failed attempt."""
        state, lease, context = self.state, self.lease, self._context
        scorer: Scorer = OneModel(state) if lease.pipeline is None else Stages(state, lease.pipeline)
        source: StoredInput | DatasetInput
        sink: StoredBlocks | DatasetParts
        if lease.is_dataset:
            assert context.runs is not None
            run = await context.runs.open(lease, context.me, context.scratch, scorer.reader_signatures())
            source, sink = DatasetInput(state, scorer, run), DatasetParts(state, run)
            if not state.is_plan and lease.task == run.record.queries - 1:
                return await self._compute(sink.commit())
            if not state.is_plan and (await run.split())[1].is_copy:
                return await self._compute(sink.copy())
        else:
            source, sink = StoredInput(state, scorer), StoredBlocks(state)
        if state.is_plan:
            return await self._compute(source.plan())
        async with source.fetch() as file:
            state.step("fetched")
            if lease.is_dataset:
                state.turns = SplitTurns(lease, file.row_s, context.slots)
            result = await self._compute(scorer.score(file))
        return await sink.write(result, file)

    async def _compute[T](self, work: Awaitable[T]) -> T:
        outcome = await work
        self.state.step("computed")
        return outcome

    async def _report_failure(self, error: IdunnoError) -> None:
        lease = self.lease
        failed = AttemptFailed(
            self._context.me,
            lease.job,
            lease.task,
            lease.attempt,
            one_line(str(error), characters_max=ERROR_CHARACTERS_MAX),
            # No other worker can read such an input either.
            fatal=isinstance(error, InvalidArgument),
            poison=error.queries if isinstance(error, PoisonRows) else [],
            ends_job=isinstance(error, JobFailed | RowsInteract),
        )
        await self._context.call_with_retries(ATTEMPT_FAILED, failed)

    async def _remove_output(self) -> None:
        try:
            await self._context.disk.remove(self.state.out_path)
        except NotFound:
            return
        except IdunnoError as error:
            log.warning("output of a task not removed", extra=self._log_fields(error))

    def _log_fields(self, error: IdunnoError) -> dict[str, object]:
        return {"job": self.lease.job, "task": self.lease.task, "attempt": self.lease.attempt, "error": str(error)}
