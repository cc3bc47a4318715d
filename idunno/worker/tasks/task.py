# Runs one task, from its lease to its report.
#
# Rule 1: a task is fetched, waits for a slot, is computed, stored and reported. It holds a slot
#         and a process only while it is computed.
# Rule 2: a task ends in one of four ways: the scheduler accepts its result; the scheduler accepts
#         the report of its failed attempt; it is dropped (cancelled from outside); or it is given
#         back untouched, because this worker does not hold its model now.
# Rule 3: the report carries an output of at most SMALL_BYTES_MAX. A larger one is stored under an
#         open put, whose id depends only on the attempt. One command of the scheduler commits the
#         put together with the task. The leader aborts a put that nobody commits, after a time.
from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager
from functools import cached_property
from typing import Final, Protocol, TypeVar

import msgspec

from idunno.base.disk import Buffer, Disk
from idunno.base.errors import DiskFailed, Exhausted, IdunnoError, InvalidArgument, ModelFailed, NotFound, NotReady
from idunno.base.ids import NodeId
from idunno.base.latency import Timing
from idunno.base.text import one_line
from idunno.coordinator.state_machine.schema.names import output_name
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX
from idunno.ipc.control import EDGE_BYTES, Counted, Ran
from idunno.models import options, plans
from idunno.models.openai import GENERATING
from idunno.scheduler.core.common.messages import (
    ATTEMPT_FAILED,
    PLAN_DONE,
    TASK_DONE,
    AttemptFailed,
    Held,
    Lease,
    PlanDone,
    TaskDone,
)
from idunno.scheduler.core.dispatch.task_size import Cost
from idunno.sdfs.client.file_client import Uploaded, source_of
from idunno.sdfs.client.upload import Source
from idunno.wire.calls import Method
from idunno.worker.core.task_groups import grouped_with
from idunno.worker.core.task_times import TaskTimes
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.process import Runner
from idunno.worker.storage.cache import Cache, Fetcher, Part, Pin
from idunno.worker.storage.signatures import Store
from idunno.worker.tasks.poison_rows import PoisonRows, Processes, Run, run_task
from idunno.worker.tasks.slots import Slots

log = logging.getLogger("idunno.worker")

PLAN: Final = -1
"""The task number that stands for counting the rows of a job's input."""
STORE_S: Final = 300.0
"""Timeout for storing an output: long enough to wait out elections and node restarts."""
ONE_CALL_S: Final = 3600.0
"""The timeout of a job that is a single call of the model."""
CALLS_S: Final = 86_400.0
"""The timeout of a task of the OpenAI API, or of a stepwise model: a batch's window. The process
has a timeout for each of its steps (runner/jobs/api_lines.py, runner/interface/calls.py)."""
ERROR_CHARACTERS_MAX: Final = 1_000
"""The length of an attempt's error that the ledger keeps."""
INLINE_BYTES_MAX: Final = 96 * 1024
"""An output up to this size is returned through the pipe, which saves a millisecond; from 250 KB a
file is faster. The outputs of a full group of tasks fit into one frame."""
INDEXED_KINDS: Final = ("parquet", "npy")
"""Their headers or footers say where the rows are, so they can be planned without being fetched."""
SURVEY_BYTES_MIN: Final = 4 * EDGE_BYTES
"""The ends of a smaller input are in the same blocks as all the rest."""

TRANSITIONS: Final[dict[str, dict[str, str]]] = {
    "fetching": {"fetched": "queued", "failed": "reporting", "ended": "over"},
    "queued": {"slot": "computing", "failed": "reporting", "ended": "over"},
    "computing": {"computed": "storing", "failed": "reporting", "ended": "over"},
    "storing": {"stored": "reporting", "failed": "reporting", "ended": "over"},
    "reporting": {"ended": "over"},
    "over": {},
}

Q = TypeVar("Q", bound=msgspec.Struct)
A = TypeVar("A", bound=msgspec.Struct)


class Files(Fetcher, Store, Protocol):
    """The part of FileClient (sdfs/client/file_client.py) that tasks use."""

    async def upload(
        self, source: Source, name: str, *, size: int | None, timeout_s: float, system: bool, put: str
    ) -> Uploaded:
        """Store blocks under an open put, and leave it open."""
        ...


class CallWithRetries(Protocol):
    async def __call__(self, method: Method[Q, A], request: Q, body: Buffer = b"") -> A: ...


class TaskContext(msgspec.Struct, frozen=True, kw_only=True):
    """What the tasks of one worker share."""

    me: NodeId
    boot: int
    cache: Cache
    files: Files
    disk: Disk
    slots: Slots
    stores: asyncio.Semaphore  # limits concurrent uploads of outputs, because each takes memory
    task_limit_s: float
    temporary: str  # the folder for outputs that are not stored yet
    host: Callable[[tuple[str, int]], ModelHost | None]
    call_with_retries: CallWithRetries
    on_computed: Callable[[], None]  # another task may be requested
    all_tasks: Callable[[], Iterable[RunningTask]]
    slot_count: int
    back_off: Callable[[], None]  # called when this worker itself failed, not the model or the input
    # Job ids are not valid file names, so output files are numbered.
    file_numbers: Iterator[int] = msgspec.field(default_factory=itertools.count)


class RunningTask:
    """The work on one lease. Run `run` as an asyncio task, and cancel that to drop the work."""

    def __init__(self, lease: Lease, context: TaskContext, cost_us: int) -> None:
        """`cost_us`: how long such tasks take to compute; 0: not known."""
        self.cost_us = cost_us
        self.held = Held(lease.job, lease.task, lease.attempt)
        self._computing_from_s: float | None = None
        self._input_path = ""
        self._has_file = True  # an output file may exist, and must be removed
        self._group_result: Ran | None = None  # its result, if it ran in another task's group
        self.model = (lease.model, lease.model_version)
        self.state = "fetching"
        now_s = asyncio.get_running_loop().time()
        self.times = TaskTimes(lease.job, lease.task, lease.attempt, lease.model, lease.last - lease.first, now_s)
        self.task: asyncio.Task[None] | None = None
        self.given_back = False
        self.lease, self._context = lease, context
        self._out_path = f"{context.temporary}/out-{next(context.file_numbers)}.jsonl"

    @property
    def held_with_times(self) -> Held:
        """`held`, with how long the task has been computing or queued."""
        if self.state not in ("queued", "computing"):
            return self.held
        now_s = asyncio.get_running_loop().time()
        if self._computing_from_s is None:
            return msgspec.structs.replace(self.held, queued_ms=int((now_s - self.times.ended_s) * 1000))
        return msgspec.structs.replace(self.held, computing_ms=max(1, int((now_s - self._computing_from_s) * 1000)))

    @property
    def computed(self) -> bool:
        """Whether the work no longer needs a slot."""
        return self.state in ("storing", "reporting", "over")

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
            self._step("ended")
            if self._has_file:
                await self._remove_output()

    async def _run(self) -> None:
        try:
            result, body = await self._attempt()
        except NotReady:
            raise
        except IdunnoError as error:
            self._step("failed")
            self.times.error = error.code
            is_local = isinstance(error, (DiskFailed, Exhausted))
            # Every user may search the logs, and other errors may quote the job's data.
            message = str(error) if is_local else f"{error.code}: see the job's results"
            log.warning("attempt failed", extra=self._log_fields(error) | {"error": message})
            if is_local:
                self._context.back_off()
            await self._report_failure(error)
            return
        if isinstance(result, TaskDone):
            await self._context.call_with_retries(TASK_DONE, result, body)
        else:
            await self._context.call_with_retries(PLAN_DONE, result)

    async def _attempt(self) -> tuple[TaskDone | PlanDone, bytes]:
        """Return the report and its body.

        Raises NotReady when the task has to be given back, and any other IdunnoError for a failed
        attempt.
        """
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
        if isinstance(outcome, Counted):
            self._step("stored")
            host = self._host()
            cost = host.cost.estimate if host is not None else Cost()
            return PlanDone(
                context.me,
                lease.job,
                outcome.queries,
                outcome.rules,
                outcome.note,
                *cost,
                outcome.plan,
                outcome.whole_rows,
            ), b""
        done = await self._store(outcome)
        self._step("stored")
        return done

    @cached_property
    def _plan(self) -> plans.Plan:
        """Raises InvalidArgument."""
        return plans.decode(self.lease.plan)

    @cached_property
    def _api(self) -> str:
        """Raises InvalidArgument."""
        return options.decode(self.lease.options).api

    def _host(self) -> ModelHost | None:
        host = self._context.host(self.model)
        return host if host is not None and host.is_serving else None

    def _limit_s(self, host: ModelHost) -> float:
        """A task's timeout allows for at least one model call of the maximum duration."""
        if (self._api or host.is_stepwise) and self.lease.task != PLAN:
            return CALLS_S
        limit_s = max(self._context.task_limit_s, ONE_CALL_S if self._plan.one_call else 0)
        return limit_s + (0 if host.signature is None else host.signature.timeout_s)

    def _held_host(self) -> ModelHost:
        host = self._host()
        if host is None:
            raise NotReady(f"model {self.lease.model} version {self.lease.model_version} is not held here any more")
        return host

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
        async with self._slot(host):
            runner, done = await host.acquire(), False
            try:
                surveyed = await runner.survey(
                    path, lease.input_kind, timeout_s=self._limit_s(host), rules=lease.rules, options=lease.options
                )
                done = True
            except asyncio.CancelledError:
                done = True  # the model did not crash by itself
                raise
            finally:
                await host.release(runner, done=done)
        return surveyed.ranges

    async def _pin_rows(self, plan: plans.Plan, first: int, last: int) -> Pin:
        return await self._pin(None if plan.index is None else plan.index.ranges(first, last))

    async def _pin(self, ranges: Sequence[tuple[int, int]] | None) -> Pin:
        lease = self.lease
        name = f"{lease.input_name} version {lease.input_version}"
        part = Part(f"input.{lease.input_kind}", name, lease.input_size, tuple(lease.input_blocks))
        return await self._context.cache.pin_input(part, ranges, is_plan=lease.task == PLAN)

    @asynccontextmanager
    async def _slot(self, host: ModelHost) -> AsyncIterator[None]:
        """First the model, then the slot: others may compute while the model is loaded."""
        is_plan = self.lease.task == PLAN
        slot = self._context.slots.acquire(self.model, is_plan=is_plan, has_one_process=host.has_one_process)
        async with self._held_host().awake(), slot:
            yield

    async def _compute(self, path: str) -> Ran | Counted:
        """Return the child's row count for PLAN, otherwise its result for the task."""
        lease, host = self.lease, self._held_host()
        if self._group_result is not None:
            host.cost.record(self._group_result.timing)
            return self._group_result
        runner, limit_s = await host.acquire(), self._limit_s(host)
        self._computing_from_s = asyncio.get_running_loop().time()
        processes = Processes(host, runner, self._row_runner(path), asyncio.get_running_loop().time, limit_s)
        done = False
        try:
            if lease.task == PLAN:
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
                outcome: Ran | Counted = counted
            else:
                outcome = await self._run_rows(host, processes)
            done = True
            return outcome
        except (asyncio.CancelledError, PoisonRows):
            done = True  # we stopped or killed the process, or a row did: the model did not crash by itself
            raise
        finally:
            if processes.runner is not None:
                await host.release(processes.runner, done=done)

    async def _run_rows(self, host: ModelHost, processes: Processes) -> Ran:
        lease = self.lease
        if self._plan.one_call:  # no row can be blamed, and its time predicts no other task's
            return await processes.run(lease.first, lease.last, {})
        ran = await run_task(processes, lease.first, lease.last, lease.poison)
        new, runner = ran.signature, processes.runner
        if new is not None and runner is not None and not await host.store_batching(new, runner):
            ran = await run_task(processes, lease.first, lease.last, lease.poison)
        host.cost.record(ran.timing)
        if ran.done + ran.errors != lease.last - lease.first:
            raise ModelFailed(
                f"the process of model {lease.model} returned {ran.done + ran.errors} rows for a task "
                f"of {lease.last - lease.first}"
            )
        return ran

    def _groupable(self) -> list[RunningTask]:
        """The tasks of the same input that wait for a slot."""
        return [
            other
            for other in self._context.all_tasks()
            if other.state == "queued"
            and other.model == self.model
            and other.lease.job == self.lease.job
            and other._input_path == self._input_path  # a large input has a file for each stretch
            and other.lease.task != PLAN
            and not other.lease.poison
            and other._group_result is None
        ]

    def take_result(self, ran: Ran) -> None:
        """Accept the result that another task's group computed."""
        if ran.signature is None and not ran.short and ran.done + ran.errors == self.lease.last - self.lease.first:
            self._group_result = ran

    async def _time_rows(self, host: ModelHost, runner: Runner, path: str, counted: Counted) -> None:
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

        async def run(runner: Runner, first: int, last: int, bad: dict[int, str], timeout_s: float) -> Ran:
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

    async def _store(self, ran: Ran) -> tuple[TaskDone, bytes]:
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
            ends_job=isinstance(error, InvalidArgument) and str(error) == plans.FOUND_LATE,
        )
        await self._context.call_with_retries(ATTEMPT_FAILED, failed)

    async def _remove_output(self) -> None:
        try:
            await self._context.disk.remove(self._out_path)
        except NotFound:
            return
        except IdunnoError as error:
            log.warning("output of a task not removed", extra=self._log_fields(error))

    def _step(self, event: str) -> None:
        new = TRANSITIONS[self.state].get(event)
        if new is None:
            raise AssertionError(f"task {self.held}: no {event!r} in {self.state!r}")
        self.times.stages.append((self.state, asyncio.get_running_loop().time()))
        self.state = new

    def _log_fields(self, error: IdunnoError) -> dict[str, object]:
        return {"job": self.lease.job, "task": self.lease.task, "attempt": self.lease.attempt, "error": str(error)}
