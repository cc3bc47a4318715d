# An agent whose scheduler and model processes are played by the test.
from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import IdunnoError, NotFound
from idunno.base.ids import NodeId
from idunno.base.latency import Timing
from idunno.ipc.control import Count, Load, Loaded, RowCount, Run, Survey, Surveyed, TaskResult
from idunno.models.signature import Signature
from idunno.node.system.disk import RealDisk, ThreadOffload
from idunno.scheduler.core.common.messages import (
    AskFiles,
    Assignment,
    AttemptFailed,
    Held,
    Kept,
    Lease,
    ModelFiles,
    PlanDone,
    Poll,
    PollResponse,
    TaskDone,
    WorkerReport,
)
from idunno.wire.calls import Empty, Method
from idunno.worker.agent import Agent, WorkerConfig
from idunno.worker.core.process_spec import PLAIN_PROCESS, ProcessSpec
from idunno.worker.processes.runner import CpuTimes, ModelDied, ProcessRole, Runner, RunnerFactory
from tests.support.worker import MemoryFiles, assigned_models, rng, until

ME = NodeId("00000000000000aa")


class Scheduler:
    """What the worker talks to: the test sets what it says and reads what it heard."""

    def __init__(self) -> None:
        self.term, self.mark = 1, 0
        self.assignments: list[Assignment] = []
        self.leases: list[Lease] = []
        self.drop: list[Held] = []
        self.kept: list[Kept] = []
        self.polls: list[Poll] = []
        self.reports: list[WorkerReport] = []
        self.files: dict[str, ModelFiles] = {}  # of the models that are assigned without
        self.planned: list[PlanDone] = []
        self.done: list[tuple[TaskDone, bytes]] = []
        self.failed: list[AttemptFailed] = []
        self.refusals: list[IdunnoError] = []  # raised one after another, by whatever is called next but polls
        self.poll_refusals: list[IdunnoError] = []
        self.news = asyncio.Event()

    def assign(self, *assignments: Assignment) -> None:
        self.assignments, self.mark = list(assignments), self.mark + 1
        self.news.set()

    def lend(self, *leases: Lease) -> None:
        self.leases += leases
        self.news.set()

    def keep(self, *kept: Kept) -> None:
        self.kept = list(kept)
        self.news.set()

    def void(self, *held: Held) -> None:
        self.drop += held
        self.news.set()

    async def __call__(self, method: Method[Any, Any], request: Any, body: Buffer = b"", *, timeout_s: float) -> Any:
        if isinstance(request, Poll):
            return await self._poll(request, timeout_s)
        if self.refusals:
            raise self.refusals.pop(0)
        match request:
            case AskFiles():
                if request.model not in self.files:
                    raise NotFound(f"no model {request.model}")
                return self.files[request.model]
            case WorkerReport():
                self.reports.append(request)
            case PlanDone():
                self.planned.append(request)
            case TaskDone():
                self.done.append((request, bytes(body)))
            case AttemptFailed():
                self.failed.append(request)
        return Empty()

    async def _poll(self, poll: Poll, timeout_s: float) -> PollResponse:
        self.polls.append(poll)
        if self.poll_refusals:
            raise self.poll_refusals.pop(0)
        ready = {model for model, _ in poll.ready}
        async with asyncio.timeout(timeout_s):
            while True:
                self.news.clear()
                lent = [lease for lease in self.leases if lease.model in ready][: poll.free]
                if (
                    lent
                    or self.drop
                    or poll.assignments_seen != self.mark
                    or poll.kept != self.kept
                    or poll.wait_s == 0
                ):
                    break
                await self.news.wait()
        self.leases = [lease for lease in self.leases if lease not in lent]
        drop, self.drop = self.drop, []
        new = self.assignments if poll.assignments_seen != self.mark else None
        return PollResponse(self.term, lent, self.mark, new, drop, self.kept)


class FakeRunner:
    """A process whose tasks end when the test says so."""

    command_bytes = stored_bytes = 0

    def __init__(self, world: Processes) -> None:
        self.world, self.alive, self.is_closed = world, True, False
        self.last_request_s, self.cores_used, self.task_threads = 0.0, world.cores_used, 0
        self.on_exit: Callable[[bool], None] = lambda had_requests: None
        self.ending: asyncio.Future[TaskResult] | None = None
        self.has_long_work, self.is_stopping = False, False
        self.pid, self.cpu_s, self.exit_reason = 1000 + world.spawned, 0.0, "signal 9 (killed)"
        self.unsaved: list[str] = []

    def on_measured(self, other_bytes: int) -> None:
        """It has no files."""

    async def unsaved_files(self) -> list[str]:
        return self.unsaved

    async def cpu_times(self):
        return {id(self): CpuTimes(asyncio.get_running_loop().time() * self.cores_used, 0.0)}

    async def pass_gate(self) -> None:
        """It has no secondary."""

    def note(self, line: str) -> None:
        self.world.notes.append(line)

    @property
    def memory_bytes(self) -> int:
        return self.world.memory_bytes

    async def prepare(self, runtime: str, threads: int) -> None:
        self.world.prepared.append(runtime)

    async def load(self, request: Load, role: ProcessRole, *, timeout_s: float) -> Loaded:
        self.world.loads.append(role.model)
        self.world.threads.append(request.threads)
        self.world.idle = self
        self.ended: Callable[[bool], None] = self.on_exit
        await self.world.may_load.wait()
        if request.prove and self.world.made_up_kills:
            self.alive = False
            raise ModelDied("model m died: signal 8 (floating point exception)", "signal 8", killed=False)
        if self.world.load_errors:
            raise self.world.load_errors.pop(0)
        took_ms = self.world.load_ms.get(role.model, 0)
        return Loaded("x -> y", request.signature or self.world.signature, took_ms, None, self.world.threads_variable)

    async def self_test(self, *, timeout_s: float) -> bool:
        return True

    def activate(self, signature: Signature | None) -> None:
        self.world.activated += 1

    async def settle(self, signature: Signature, *, timeout_s: float) -> Loaded:
        self.world.settled.append(signature)
        return Loaded("x -> y", signature)

    async def survey(self, request: Survey, *, timeout_s: float) -> Surveyed:
        return self.world.surveyed

    async def count(self, request: Count, *, timeout_s: float) -> RowCount:
        self.world.counts += 1
        if self.world.count_error is not None:
            raise self.world.count_error
        content = await asyncio.to_thread(Path(request.path).read_bytes)
        return RowCount(len(content), request.rules and "2:digest", plan=self.world.plan)

    async def run(self, request: Run, *, timeout_s: float) -> TaskResult:
        first, last, more = request.first, request.last, request.more
        self.world.running.append((first, last))
        self.timeout_s = timeout_s
        self.world.runners.append(self)
        self.ending = asyncio.get_running_loop().create_future()
        try:
            if self.world.automatic:
                self.world.finish(self, last - first)
            ran = await self.ending
            if self.world.answers_more and more:
                self.world.along.append(len(more))
                along = [msgspec.structs.replace(ran, content=b"x" * ran.size) for _ in more]
                return msgspec.structs.replace(ran, content=b"x" * ran.size, more=along)
            if 4096 < ran.size <= request.inline:  # smaller ones may come both ways
                return msgspec.structs.replace(ran, content=b"x" * ran.size)
            await asyncio.to_thread(Path(request.out_path).write_bytes, b"x" * ran.size)
            return ran
        except BaseException:
            self.alive = False
            raise
        finally:
            self.world.running.remove((first, last))

    async def close(self) -> None:
        self.alive, self.is_stopping = False, True
        self.world.closed += not self.is_closed
        self.is_closed = True

    async def close_when_done(self) -> None:
        while self.alive and self.has_long_work:  # noqa: ASYNC110 - a test sets it
            await asyncio.sleep(0.01)
        await self.close()

    async def withdraw_if_idle(self, since_s: float) -> bool:
        return not self.has_long_work and self.last_request_s <= since_s


class Processes:
    def __init__(self) -> None:
        self.loads: list[str] = []
        self.may_load = asyncio.Event()
        self.may_load.set()
        self.notes: list[str] = []
        self.threads_variable = ""
        self.surveyed = Surveyed()
        self.plan = b""
        self.load_ms: dict[str, int] = {}  # by model
        self.prepared: list[str] = []
        self.threads: list[int] = []  # of each load
        self.cores_used, self.activated, self.counts = 0.0, 0, 0
        self.load_errors: list[IdunnoError] = []
        self.count_error: IdunnoError | None = None
        self.signature: Signature | None = None  # of the models that are loaded without one
        self.settled: list[Signature] = []
        self.decided: Signature | None = None  # by the next task
        self.memory_bytes = 0  # of each process
        self.made_up_kills = False  # every process that tries made-up queries
        self.running: list[tuple[int, int]] = []
        self.runners: list[FakeRunner] = []
        self.idle: FakeRunner | None = None  # the process that loaded a model last
        self.automatic, self.size, self.spawned, self.closed = True, 10, 0, 0
        self.query_us = 5
        self.answers_more = False
        self.along: list[int] = []  # how many tasks were taken along by others

    async def __call__(self, spec: ProcessSpec = PLAIN_PROCESS) -> Runner:
        self.spawned += 1
        return FakeRunner(self)

    def finish(self, runner: FakeRunner, queries: int) -> None:
        assert runner.ending is not None
        runner.ending.set_result(
            TaskResult(
                queries, 0, self.size, Timing(queries, self.query_us * queries, 0, ((5, queries),)), self.decided
            )
        )

    def die_idle(self) -> None:
        assert self.idle is not None
        self.idle.alive = False
        self.idle.ended(False)

    def die(self, runner: FakeRunner) -> None:
        assert runner.ending is not None
        how = "signal 9 (killed)"
        runner.ending.set_exception(ModelDied(f"model m died: {how}", how, killed=True))


class World:
    def __init__(self, folder: Path, agent: Agent, scheduler: Scheduler, files: MemoryFiles) -> None:
        self.folder, self.agent, self.scheduler, self.files = folder, agent, scheduler, files

    def lease(
        self, task: int, *, job: str = "job", attempt: int = 0, content: bytes = b"12345", model: str = "m"
    ) -> Lease:
        blocks = list(self.files.add(content))
        first = max(0, task * 10)
        return Lease(job, task, attempt, model, 1, first, first + 10, "npy", len(content), blocks, f"in/{job}", 1)


@asynccontextmanager
async def world(
    folder: Path,
    processes: RunnerFactory | None = None,
    *,
    model: bool = True,
    hooks: dict[str, Any] | None = None,
    **config: Any,
) -> AsyncIterator[World]:
    """A running agent that holds the model m. `hooks`: more arguments for it."""
    offload = ThreadOffload(2, "test")
    scheduler, files = Scheduler(), MemoryFiles()
    settings = WorkerConfig(**{"warm_runner": False, **config})
    disk = RealDisk(str(folder / "node"), offload)
    (folder / "node").mkdir(exist_ok=True)
    agent = Agent(ME, 3, scheduler, files, disk, processes or Processes(), rng=rng(), config=settings, **(hooks or {}))
    try:
        await agent.start()
        if model:
            (folder / "m").mkdir()
            (folder / "m" / "m.onnx").write_bytes(b"weights")
            scheduler.assign(files.model("m", folder / "m"))
            await until(lambda: assigned_models(agent) == [("m", 1, "ready")] and bool(scheduler.reports))
        yield World(folder, agent, scheduler, files)
        await agent.stop(5.0)
    finally:
        offload.close()
