# Runs one task, from its lease to its report.
#
# Rule 1: a task is fetched, waits for a slot, is computed, stored and reported. It holds a slot
#         and a process only while it is computed.
# Rule 2: a task ends in one of four ways: the scheduler accepts its result; the scheduler accepts
#         the report of its failed attempt; it is dropped (cancelled from outside); or it is given
#         back untouched, because this worker does not hold its model now.
from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager
from typing import Any, Final, Protocol, TypeAlias, TypeVar

import msgspec

from idunno.base.disk import Buffer, Disk
from idunno.base.errors import (
    DiskFailed,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    ModelFailed,
    NotFound,
    NotReady,
    RowsInteract,
)
from idunno.base.ids import NodeId
from idunno.base.text import one_line
from idunno.ipc.control import TaskResult
from idunno.models import plans
from idunno.scheduler.core.common.messages import (
    ATTEMPT_FAILED,
    AttemptFailed,
    Held,
    Lease,
)
from idunno.sdfs.client.file_client import Uploaded
from idunno.sdfs.client.upload import Source
from idunno.wire.calls import Method
from idunno.worker.core.task_times import TaskTimes
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.runner import Runner
from idunno.worker.storage.cache import Cache, Fetcher
from idunno.worker.storage.signatures import Store
from idunno.worker.tasks.poison_rows import PoisonRows, Processes, Run, run_task
from idunno.worker.tasks.slots import Slots

log = logging.getLogger("idunno.worker")

PLAN: Final = -1
"""The task number that stands for counting the rows of a job's input."""
ONE_CALL_S: Final = 3600.0
"""The timeout of a job that is a single call of the model."""
CALLS_S: Final = 86_400.0
"""The timeout of a task of the OpenAI API, or of a stepwise model: a batch's window. The process
has a timeout for each of its steps (runner/jobs/api_lines.py, runner/interface/calls.py)."""
ERROR_CHARACTERS_MAX: Final = 1_000
"""The length of an attempt's error that the ledger keeps."""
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


Report: TypeAlias = tuple[Method[Any, Any], msgspec.Struct, bytes]
"""The call that tells the scheduler of a result: its method, request and body."""


class JobFailed(InvalidArgument):
    """No result of the task's job is valid."""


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
    all_tasks: Callable[[], Iterable[LeasedTask]]
    slot_count: int
    back_off: Callable[[], None]  # called when this worker itself failed, not the model or the input
    # Job ids are not valid file names, so output files are numbered.
    file_numbers: Iterator[int] = msgspec.field(default_factory=itertools.count)


class LeasedTask:
    """The work on one lease. Run `run` as an asyncio task, and cancel that to drop the work."""

    def __init__(self, lease: Lease, context: TaskContext, cost_us: int) -> None:
        """`cost_us`: how long such tasks take to compute; 0: not known."""
        self.cost_us = cost_us
        self.held = Held(lease.job, lease.task, lease.attempt)
        self._computing_from_s: float | None = None
        self._has_file = True  # an output file may exist, and must be removed
        self.model = (lease.model, lease.model_version)
        self.models = (self.model,) if lease.pipeline is None else lease.pipeline.versions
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
            report = await self._attempt()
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
        await self._context.call_with_retries(*report)

    async def _attempt(self) -> Report:
        """Raises NotReady when the task has to be given back, and any other IdunnoError for a
        failed attempt."""
        raise NotImplementedError

    def _host(self) -> ModelHost | None:
        host = self._context.host(self.model)
        return host if host is not None and host.is_serving else None

    def _timeout_s(self, host: ModelHost, *, is_one_call: bool, has_steps: bool) -> float:
        """It allows for at least one model call of the maximum duration."""
        if has_steps:
            return CALLS_S
        limit_s = max(self._context.task_limit_s, ONE_CALL_S if is_one_call else 0)
        return limit_s + (0 if host.signature is None else host.signature.timeout_s)

    def _held_host(self) -> ModelHost:
        host = self._host()
        if host is None:
            raise NotReady(f"model {self.lease.model} version {self.lease.model_version} is not held here any more")
        return host

    @asynccontextmanager
    async def _slot(self, host: ModelHost) -> AsyncIterator[None]:
        """First the model, then the slot: others may compute while the model is loaded."""
        is_plan = self.lease.task == PLAN
        slot = self._context.slots.acquire(host.key, is_plan=is_plan, has_one_process=host.has_one_process)
        async with host.awake(), slot:
            yield

    @asynccontextmanager
    async def _process(self, host: ModelHost, run: Run, limit_s: float) -> AsyncIterator[tuple[Runner, Processes]]:
        """A process of the model, and with it those that replace it if rows kill it."""
        runner, done = await host.acquire(), False
        processes = Processes(host, runner, run, asyncio.get_running_loop().time, limit_s)
        try:
            yield runner, processes
            done = True
        except (asyncio.CancelledError, PoisonRows):
            done = True  # we stopped or killed the process, or a row did: the model did not crash by itself
            raise
        finally:
            if processes.runner is not None:
                await host.release(processes.runner, done=done)

    async def _run_rows(
        self, host: ModelHost, processes: Processes, rows: range, plan: plans.Plan, offset: int = 0
    ) -> TaskResult:
        """`offset`: what the lease's numbers of poison rows exceed these by."""
        suspects = [row - offset for row in self.lease.poison if row - offset in rows]
        if plan.one_call:  # no row can be blamed, and its time predicts no other task's
            return await processes.run(rows.start, rows.stop, {})
        ran = await run_task(processes, rows.start, rows.stop, suspects)
        new, runner = ran.signature, processes.runner
        if new is not None and runner is not None and not await host.store_batching(new, runner):
            ran = await run_task(processes, rows.start, rows.stop, suspects)
        host.cost.record(ran.timing)
        if ran.done + ran.errors != len(rows):
            raise ModelFailed(
                f"the process of model {host.key[0]} returned {ran.done + ran.errors} rows for a task of {len(rows)}"
            )
        return ran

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
