"""Turns the agent's calls into messages to a model's process (runner/main.py), and shared files.

Rule 1: the process is sandboxed (sandbox/host/). Callers name files by their own paths, and the
        process gets them in its folder (processes/shared_files.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING

from msgspec.structs import replace

from idunno.base.errors import DiskFailed
from idunno.ipc import control
from idunno.ipc.activity import Symptom
from idunno.ipc.control import (
    SOURCES_MAX,
    Answer,
    Answered,
    Continue,
    Count,
    Direct,
    Direction,
    FixOutputs,
    Inspect,
    Inspected,
    Load,
    Loaded,
    LogOpened,
    OpenLog,
    Prepare,
    Ready,
    Replay,
    Replayed,
    Request,
    Rewrite,
    RowCount,
    Run,
    Sample,
    Sampled,
    Settle,
    Survey,
    Surveyed,
    TaskResult,
    UniteKept,
)
from idunno.ipc.masking import Mask
from idunno.jobs.datasets.pieces import Piece
from idunno.models.hosted.devices import Gpu
from idunno.models.hosted.web import WEB
from idunno.models.kinds import kind
from idunno.models.signature import Signature, call_timeout_s
from idunno.models.timeouts import LOAD_S
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.worker.child.cpu_use import CpuUse, ran_s, times_of_tree
from idunno.worker.child.exchange import IMPORT, LOAD, TASK, Exchange
from idunno.worker.child.process import ChildProcess
from idunno.worker.hosting.channels import OpenGate, ProcessChannel, ProcessChannels, allocated_bytes
from idunno.worker.hosting.own_folder import OwnFolder, Writes
from idunno.worker.processes.reasons import Reason
from idunno.worker.processes.runner import CpuTimes, NextTurn, ProcessRole
from idunno.worker.processes.shared_files import SharedFiles
from idunno.worker.stopping.stated_times import load_timeout_s

if TYPE_CHECKING:
    from idunno.sandbox.host.commands import ContainerCommands


class ChildRunner:
    """The Runner over a real child process."""

    def __init__(
        self,
        sandbox: Sandbox,
        channel: ProcessChannel | None = None,
        channels: ProcessChannels | None = None,
        gpu: Gpu | None = None,
        open_gate: OpenGate | None = None,
    ) -> None:
        self.task_threads = 0
        self.on_exit: Callable[[bool], None] = lambda had_requests: None
        self.retire: Callable[[Reason], Awaitable[None]] = lambda reason: self.close()  # until it has a record
        self._sandbox, self._channels, self._gpu = sandbox, channels or ProcessChannels(), gpu
        self._process = ChildProcess(sandbox, channel, self._channels, self._report_exit, open_gate)
        self._exchange, self._files = Exchange(self._process), SharedFiles(sandbox)
        self._call = self._exchange.call
        self._folder = ""  # the model's, as the process sees it
        self._cpu_use: CpuUse | None = None
        self._writes = Writes()
        if channel is not None:
            channel.memory_bytes = lambda: self.memory_bytes + self.command_bytes

    # -- the process -------------------------------------------------------------------------------

    @property
    def alive(self) -> bool:
        return self._process.alive

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def memory_bytes(self) -> int:
        usage = self._sandbox.container_usage()
        return allocated_bytes(self.pid) + usage.memory_bytes - usage.command_bytes

    @property
    def stored_bytes(self) -> int:
        return self._sandbox.stored_bytes

    @property
    def command_bytes(self) -> int:
        return self._sandbox.container_usage().command_bytes

    @property
    def commands(self) -> ContainerCommands | None:
        return self._sandbox.commands

    @property
    def cores_used(self) -> float:
        return self._cpu_use.cores(self._exchange.total_s + self._process.online.total_s) if self._cpu_use else 0.0

    @property
    def last_request_s(self) -> float:
        return max(self._process.online.last_s, self.commands.last_s if self.commands else 0.0)

    @property
    def has_long_work(self) -> bool:
        return self._process.online.has_long_work or self._sandbox.has_commands

    @property
    def cpu_s(self) -> float:
        return ran_s(self.pid) + self._sandbox.container_usage().cpu_s

    @property
    def exit_reason(self) -> str:
        return self._process.exit_reason

    async def unsaved_files(self) -> list[str]:
        return await self._writes.unsaved()

    def on_measured(self, other_bytes: int) -> None:
        self._sandbox.on_measured(other_bytes)
        self._process.has_state = True

    async def cpu_times(self) -> dict[int, CpuTimes]:
        return await asyncio.to_thread(times_of_tree, self.pid)

    def symptoms(self) -> list[Symptom]:
        return self._process.online.symptoms()

    async def pass_gate(self) -> None:
        await self._process.pass_gate()

    def note(self, line: str) -> None:
        self._process.note(line)

    def kill_for(self, reason: str) -> None:
        self._sandbox.kill_for(reason)

    def excused(self) -> AbstractContextManager[None]:
        return self._process.hang_watch.excused()

    @asynccontextmanager
    async def between_requests(self) -> AsyncIterator[bool]:
        async with self.commands.none_starting() if self.commands else nullcontext():
            with self.excused():
                async with self._process.online.holds.hold() as is_at_rest:
                    yield is_at_rest and not (self._process.is_signalled or self._sandbox.has_commands)

    @property
    def is_stopping(self) -> bool:
        return self._process.is_stopping

    @property
    def has_ended_cleanly(self) -> bool:
        return self._process.stop.is_clean

    async def close(self) -> None:
        await self._process.close()

    async def close_when_done(self) -> None:
        await self._process.close_when_done()

    async def withdraw_if_idle(self, since_s: float) -> bool:
        return self.last_request_s <= since_s and await self._process.online.withdraw_if_idle(since_s)

    def _report_exit(self, had_requests: bool) -> None:
        self.on_exit(had_requests)

    # -- the load ----------------------------------------------------------------------------------

    async def started(self) -> None:
        """Raises ModelFailed when the process does not come up."""
        await self._exchange.started()

    async def prepare(self, runtime: str, threads: int) -> None:
        await self._call(Prepare(runtime, threads), Ready, IMPORT, LOAD_S)

    async def load(self, request: Load, role: ProcessRole, *, timeout_s: float) -> Loaded:
        process, sandbox = self._process, self._sandbox
        process.model, process.version, process.is_standby = role.model, role.version, role.is_standby
        own_timeout_s = request.signature.load_timeout_s if request.signature else await load_timeout_s(request.folder)
        request = replace(request, timeouts=request.timeouts.beside(own_timeout_s))
        timeout_s = request.timeouts.load_s or own_timeout_s or timeout_s
        await self._set_up(request, role)
        if sandbox.volume is not None and sandbox.container is None:
            request = replace(request, volume=sandbox.volume.files, keeps=sandbox.volume.keeps)

        loaded = await self._call(replace(request, folder=self._folder, gpu=self._gpu), Loaded, LOAD, timeout_s)
        if (loaded.device and loaded.device.id) != (self._gpu and self._gpu.device.id):
            await self._exchange.fail_protocol("it reported another device than it was given")
        sandbox.kill_if_too_large()  # a quick load ends before the next check
        await self._fail_if_killed()

        process.is_web = request.runtime == WEB
        process.has_state = process.is_web or sandbox.volume is not None
        process.call_s = request.timeouts.call_s or call_timeout_s(loaded.signature)
        self._exchange.total_s = 0.0
        self._cpu_use = CpuUse(self.pid, sandbox.container_usage, counts_waits=not process.is_web)
        if role.is_standby:  # a first call imports and compiles, and what it writes is no user's data
            await self.self_test(timeout_s=LOAD_S)
        try:
            loaded = replace(loaded, has_written=await self._writes.on_loaded(loaded))
        except DiskFailed:
            if self.alive:  # else its end is the better reason
                raise
        await self._fail_if_killed()
        if role.is_private:
            process.end_log()  # the rows of a replay or an example reach no log
        elif not role.is_standby:
            process.begin_serving(loaded.signature)
        return loaded

    async def _fail_if_killed(self) -> None:
        """A limit can kill the process after it has sent `Loaded`. It must replace no other."""
        if self._sandbox.kill_reason:
            await self._exchange.fail_as_dead()

    async def _set_up(self, request: Load, role: ProcessRole) -> None:
        """Give the process the model's files, log and limits."""
        process, sandbox = self._process, self._sandbox
        runs_code, self._folder = kind(request.runtime).runs_code, request.folder
        if self.alive:
            self._folder = await self._files.share_model(
                request.folder, runs_code=runs_code, is_writable=role.is_writable, fetched=role.fetched
            )
        if not role.is_standby:
            process.begin_log(self._folder)
        sandbox.slows_prints = request.runtime == WEB
        sandbox.memory_limit = role.settings.memory_bytes
        if request.secret_values:
            process.stderr.mask = await asyncio.to_thread(Mask, request.secret_values)
        if sandbox.commands is not None:
            sandbox.commands.mask = process.stderr.mask
        if self.alive and runs_code:
            folders, mask = self._channels.folders, process.stderr.mask
            folders.add(OwnFolder(role.model, role.version, sandbox.own, mask), sandbox)
            await process.stop.on_code_loading(role.model, role.version, request.folder)
            self._writes = await folders.writes.follow(self, sandbox, request, role, mask)

    def activate(self, signature: Signature | None) -> None:
        self._process.is_standby = False
        self._process.begin_log(self._folder)
        self._process.begin_serving(signature)

    # -- the loaded model --------------------------------------------------------------------------

    async def settle(self, signature: Signature, *, timeout_s: float) -> Loaded:
        loaded = await self._call(Settle(signature), Loaded, "accept its signature", timeout_s)
        self._process.publish(loaded.signature)
        return loaded

    async def survey(self, request: Survey, *, timeout_s: float) -> Surveyed:
        return await self._call(await self._shared(request), Surveyed, "count the rows", timeout_s)

    async def count(self, request: Count, *, timeout_s: float) -> RowCount:
        count = await self._call(await self._shared(request), RowCount, "count the rows", timeout_s)
        if count.signature is not None:
            self._process.publish(count.signature)
        return count

    async def run(self, request: Run, *, timeout_s: float) -> TaskResult:
        own = replace(request, out_path=self._files.output, threads=self.task_threads)
        result = await self._call(await self._shared(own), TaskResult, TASK, timeout_s)
        return await self._take_result(request, result)

    def announce(self, upcoming: control.Upcoming) -> None:
        self._exchange.announce(upcoming)

    async def run_in_turns(self, request: Run, next_turn: NextTurn, *, timeout_s: float) -> TaskResult:
        own = replace(request, out_path=self._files.output, threads=self.task_threads)
        result = await self._exchange.call_in_turns(await self._shared(own), next_turn, timeout_s)
        return await self._take_result(request, result)

    async def _take_result(self, request: Run, result: TaskResult) -> TaskResult:
        if len(result.content) < result.size and not self._process.is_standby:  # whose output nobody wants
            await self._take_output(request.out_path, result.size)
        if result.signature is not None:
            self._process.publish(result.signature)
        return result

    async def inspect(self, request: Inspect | UniteKept, *, timeout_s: float) -> Inspected:
        if isinstance(request, UniteKept):
            return await self._call(request, Inspected, "unite the kept columns", timeout_s)
        return await self._call(await self._shared(request), Inspected, "read a file's layout", timeout_s)

    async def open_log(self, request: OpenLog, out_path: str, *, timeout_s: float) -> LogOpened:
        own = await self._shared(replace(request, out_path=self._files.output))
        opened = await self._call(own, LogOpened, "read a Delta table's log", timeout_s)
        await self._take_output(out_path, opened.size)
        return opened

    async def rewrite(self, request: Rewrite, out_path: str, *, timeout_s: float) -> TaskResult:
        own = await self._shared(replace(request, out_path=self._files.output))
        result = await self._call(own, TaskResult, "copy the rows of a part", timeout_s)
        await self._take_output(out_path, result.size)
        return result

    async def sample(self, request: Sample | FixOutputs, *, timeout_s: float) -> Sampled:
        if isinstance(request, FixOutputs):
            return await self._call(request, Sampled, "run a sample", timeout_s)
        kept = SOURCES_MAX + sum(2 if piece.referenced else 1 for _, piece in request.copies)
        copies = [
            (await self._files.share_input(path, kept), await self._shared_piece(piece, kept))
            for path, piece in request.copies
            if self.alive
        ]
        return await self._call(replace(request, copies=copies), Sampled, "run a sample", timeout_s)

    async def answer(self, rows: bytes, kind: str, *, timeout_s: float) -> Answered:
        return await self._call(Answer(rows, kind, timeout_s), Answered, "answer the example", timeout_s)

    async def direct(self, request: Direct | Continue, out_path: str, *, timeout_s: float) -> Direction:
        if isinstance(request, Direct):
            request = replace(request, out_path=self._files.output)
        elif self.alive and request.path:
            request = Continue(await self._files.share_input(request.path))
        direction = await self._call(request, Direction, "combine the outputs of a stage", timeout_s)
        await self._take_output(out_path, direction.size)
        return direction

    async def replay(self, record: bytes, *, timeout_s: float) -> Replayed:
        return await self._call(Replay(record), Replayed, "replay rows", timeout_s)

    async def self_test(self, *, timeout_s: float) -> bool:
        return (await self._call(control.SelfTest(), control.SelfTested, "answer a test row", timeout_s)).is_called

    async def _shared(self, request: Survey | Count | Run | Inspect | OpenLog | Rewrite) -> Request:
        """The request, with the path at which the sandbox can read its input."""
        if isinstance(request, Count | Run) and (split := request.split) is not None:
            request = replace(request, split=replace(split, piece=await self._shared_piece(split.piece)))
        return replace(request, path=await self._files.share_input(request.path)) if self.alive else request

    async def _take_output(self, path: str, size: int) -> None:
        if size and not await self._files.take_output(path, size):
            await self._exchange.fail_protocol(f"it reported an output of {size} bytes, but did not write it")

    async def _shared_piece(self, piece: Piece, kept: int = SOURCES_MAX) -> Piece:
        if (files := piece.referenced) is None or not files.places or not self.alive:
            return piece
        return replace(piece, referenced=replace(files, path=await self._files.share_input(files.path, kept)))
