# The agent's side of a model's child process.
#
# Rule 1: one request at a time, each with a deadline. When the caller stops waiting (deadline or
#         cancellation) a task is stopped between two of its chunks. If that takes longer than
#         STOP_S, or the caller is cancelled again, the process is killed, because there is no other
#         way to stop a model. Every other request is ended by killing at once.
# Rule 2: the process leads its own process group, so the processes that it forked die with it.
# Rule 3: the error after the death of a process says how it ended (signal or exit status), and has
#         its last lines.
# Rule 4: the process is sandboxed (sandbox/host/). Callers name files by their own paths, and the
#         process gets them in its folder (shared_files.py).
from __future__ import annotations

import asyncio
import logging
import math
import os
import signal
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final, NoReturn, TypeVar

from msgspec.structs import replace

from idunno.base.compat import TIMED_OUT
from idunno.base.errors import DecodeError, ModelFailed, NotReady
from idunno.base.tasks import is_set_within, until_beat_s
from idunno.base.text import one_line
from idunno.ipc import control
from idunno.ipc.activity import Symptom
from idunno.ipc.control import (
    SOURCES_MAX,
    STACK_SIGNAL,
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
    Paused,
    Prepare,
    Ready,
    Refused,
    Replay,
    Replayed,
    Request,
    Response,
    Resume,
    Rewrite,
    RowCount,
    Run,
    Sample,
    Sampled,
    Settle,
    Stop,
    Survey,
    Surveyed,
    TaskResult,
    UniteKept,
)
from idunno.ipc.last_lines import LastLines, MaskedOutput
from idunno.ipc.masking import Mask
from idunno.ipc.patience import Patience
from idunno.ipc.spawn import ending
from idunno.jobs.datasets.pieces import Piece
from idunno.models.hosted.devices import Gpu
from idunno.models.hosted.web import WEB
from idunno.models.kinds import kind
from idunno.models.signature import Signature, call_timeout_s
from idunno.models.timeouts import CALL_S, LOAD_S, how_to_raise
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.scheduler.state.printed_lines import LAST_LINES
from idunno.worker.child.cpu_use import CpuUse, times_of_tree
from idunno.worker.child.hold import Holds
from idunno.worker.child.responses import EXTENSION_MAX, EXTENSION_MIN_S, Responses, charged_s, error_of  # noqa: F401
from idunno.worker.child.states import TRANSITIONS
from idunno.worker.hosting.channels import ProcessChannel, ProcessChannels, allocated_bytes
from idunno.worker.hosting.own_folder import OwnFolder
from idunno.worker.hosting.runner import CpuTimes, ModelDied, NextTurn, ProcessRole
from idunno.worker.hosting.shared_files import SharedFiles
from idunno.worker.stopping.stated_times import load_timeout_s
from idunno.worker.stopping.stops import EXIT_S, ProcessStop

log = logging.getLogger("idunno.worker")

START_S: Final = 30.0
"""How long a start may make no progress."""
LAST_LINES_S: Final = 0.1
"""Timeout for reading the last output of a process that has exited."""
STACK_S: Final = 0.5
"""Timeout for printing the stack of a process that hangs."""
STOP_S: Final = 5.0
"""Timeout for stopping a cancelled task. A chunk takes 0.25 s; only a much slower one gets the
process killed, which costs seconds without responses."""
CHECK_S: Final = 5.0
"""How often the process is checked for a hung request."""

START: Final = "start"
IMPORT: Final = "import its libraries"
LOAD: Final = "load"

A = TypeVar("A", bound=Response)


class ChildRunner:
    """Implements Runner over a child process (runner/main.py)."""

    def __init__(
        self,
        sandbox: Sandbox,
        channel: ProcessChannel | None = None,
        channels: ProcessChannels | None = None,
        gpu: Gpu | None = None,
    ) -> None:
        self._gpu, self.task_threads = gpu, 0
        self._sandbox, self._files, pipes = sandbox, SharedFiles(sandbox), sandbox.pipes
        self._transport, self._exited, self._channels = sandbox.transport, pipes.exited, channels or ProcessChannels()
        self._channel = channel  # None once the process has ended
        if pipes.stdin is None or pipes.stdout is None or pipes.stderr is None:
            raise AssertionError("a model's process has three pipes")
        self._stdin, self._stdout, self._stderr = pipes.stdin, pipes.stdout, MaskedOutput(pipes.stderr.read)
        self._died_in_request = False  # in an online request, that is
        self._state = "starting"
        self._model, self._version, self._folder = "", 0, ""
        self._is_standby = False
        self.on_exit: Callable[[bool], None] = lambda had_requests: None
        self._call_s, self._is_web, self._has_state = CALL_S, False, False
        self._hang_timer: asyncio.TimerHandle | None = None
        self._excused_until_s, self._holds = 0.0, Holds(channel.activity if channel else None)
        self._responses = Responses(self._stdout)
        self._lines, self._stop = LastLines(), ProcessStop(self._channels.stops, sandbox)
        self._closing: asyncio.Task[None] | None = None
        self._cpu_use: CpuUse | None = None
        self._tasks = [asyncio.create_task(self._lines.read(self._stderr)), asyncio.create_task(self._end_group())]

    @property
    def alive(self) -> bool:
        return self._state != "dead" and not self._exited.is_set()

    @property
    def memory_bytes(self) -> int:
        return allocated_bytes(self.pid) + self._sandbox.container_usage().memory_bytes

    @property
    def last_request_s(self) -> float:
        return 0.0 if self._channel is None else self._channel.activity.last_s

    @property
    def cores_used(self) -> float:
        return self._cpu_use.cores(self._requests_s - self._holds.total_s) if self._cpu_use else 0.0

    @property
    def has_long_work(self) -> bool:
        return self._channel is not None and self._channel.activity.has_long_work

    async def cpu_times(self) -> dict[int, CpuTimes]:
        return await asyncio.to_thread(times_of_tree, self.pid)

    @property
    def _requests_s(self) -> float:
        return 0.0 if self._channel is None else self._channel.activity.requests_s + self._holds.total_s

    @property
    def pid(self) -> int:
        return self._transport.get_pid()

    @property
    def returncode(self) -> int | None:
        """None while it runs, negative for a signal."""
        return self._transport.get_returncode()

    async def started(self) -> None:
        """Raises ModelFailed when the process does not come up."""
        response = await self._await_response(START, START_S, START_S)
        if not isinstance(response, Ready):
            await self._fail_protocol(f"its first message was {type(response).__name__}")
        self._step("ready")

    async def prepare(self, runtime: str, threads: int) -> None:
        await self._call(Prepare(runtime, threads), Ready, IMPORT, LOAD_S)

    async def load(self, request: Load, role: ProcessRole, *, timeout_s: float) -> Loaded:
        self._model, self._version, self._is_standby = role.model, role.version, role.is_standby
        folder, runtime, signature = request.folder, request.runtime, request.signature
        own_timeout_s = signature.load_timeout_s if signature else await load_timeout_s(folder)
        request = replace(request, timeouts=request.timeouts.beside(own_timeout_s))
        timeout_s = request.timeouts.load_s or own_timeout_s or timeout_s
        if self.alive:
            runs_code = kind(runtime).runs_code
            folder = await self._files.share_model(
                folder, runs_code=runs_code, is_writable=role.is_writable, fetched=role.fetched
            )
        self._folder = folder
        if not role.is_standby:
            self._begin_log()
        self._sandbox.slows_prints = runtime == WEB
        self._sandbox.memory_limit = role.settings.memory_bytes
        if request.secret_values:
            self._stderr.mask = await asyncio.to_thread(Mask, request.secret_values)
        own = OwnFolder(
            role.model, role.version, self._sandbox.own, self._stderr.mask, self._sandbox.container, request.folder
        )
        if self.alive and kind(runtime).runs_code:
            self._channels.folders.add(own, self._sandbox, self._channels.log_of(role.model, role.version, self.pid))
            await self._stop.on_code_loading(role.model, role.version, request.folder)
        if self._sandbox.volume is not None and self._sandbox.container is None:
            request = replace(request, volume=self._sandbox.volume.files)
        loaded = await self._call(replace(request, folder=folder, gpu=self._gpu), Loaded, LOAD, timeout_s)
        if (loaded.device and loaded.device.id) != (self._gpu and self._gpu.device.id):
            await self._fail_protocol("it reported another device than it was given")
        if self._sandbox.kill_if_too_large():  # a quick load ends before the next check
            await self._reap()
            raise self._death_error()
        self._is_web, self._has_state = runtime == WEB, runtime == WEB or self._sandbox.volume is not None
        self._cpu_use = CpuUse(self.pid, self._sandbox.container_usage, counts_waits=not self._is_web)
        self._call_s = request.timeouts.call_s or call_timeout_s(loaded.signature)
        if (role.is_writable and not role.is_private) or self._sandbox.container is not None:
            await own.count_changes_from_now()
        if role.is_private:
            self._lines.on_lines = None  # the rows of a replay or an example reach no log
        elif not role.is_standby:
            self._open_channel(loaded.signature)
        return loaded

    def activate(self, signature: Signature | None) -> None:
        self._is_standby = False
        self._begin_log()
        self._open_channel(signature)

    def _open_channel(self, signature: Signature | None) -> None:
        if self._channel is not None:
            self._channel.model, self._channel.version = self._model, self._version
            self._channel.pid, self._channel.loaded_s = self.pid, asyncio.get_running_loop().time()
            self._hang_timer = asyncio.get_running_loop().call_later(min(CHECK_S, self._call_s), self._check_hung)
        self._publish(signature)

    async def settle(self, signature: Signature, *, timeout_s: float) -> Loaded:
        loaded = await self._call(Settle(signature), Loaded, "accept its signature", timeout_s)
        self._publish(loaded.signature)
        return loaded

    async def survey(self, request: Survey, *, timeout_s: float) -> Surveyed:
        return await self._call(await self._shared(request), Surveyed, "count the rows", timeout_s)

    async def count(self, request: Count, *, timeout_s: float) -> RowCount:
        count = await self._call(await self._shared(request), RowCount, "count the rows", timeout_s)
        if count.signature is not None:
            self._publish(count.signature)
        return count

    async def run(self, request: Run, *, timeout_s: float) -> TaskResult:
        own = replace(request, out_path=self._files.output, threads=self.task_threads)
        result = await self._call(await self._shared(own), TaskResult, "finish a task", timeout_s)
        return await self._take_result(request, result)

    def announce(self, upcoming: control.Upcoming) -> None:
        if self.alive and not self._stdin.is_closing():
            self._stdin.write(control.encode(upcoming))

    async def run_in_turns(self, request: Run, next_turn: NextTurn, *, timeout_s: float) -> TaskResult:
        now_s = asyncio.get_running_loop().time
        step: Request = await self._shared(replace(request, out_path=self._files.output, threads=self.task_threads))
        left_s = timeout_s
        while True:
            began_s, requests_s = now_s(), self._requests_s
            response = await self._exchange(step, "finish a task", timeout_s, left_s)
            if not isinstance(response, Paused):
                return await self._take_result(request, await self._expect(TaskResult, step, response))
            left_s -= charged_s(now_s() - began_s, self._requests_s - requests_s)
            try:
                step = Resume(await next_turn(max(0, response.rows)))
            except BaseException:
                await self._stop_paused()
                raise

    async def _stop_paused(self) -> None:
        if self.alive:
            self._step("called")
            if not await self._try_stop(STOP_S + self._call_s * self._has_state):
                self._abandon()

    async def _take_result(self, request: Run, result: TaskResult) -> TaskResult:
        if len(result.content) < result.size and not self._is_standby:  # whose output nobody wants
            await self._take_output(request.out_path, result.size)
        if result.signature is not None:
            self._publish(result.signature)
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

    def symptoms(self) -> list[Symptom]:
        return [] if self._channel is None else self._channel.activity.symptoms()

    def note(self, line: str) -> None:
        if self._lines.on_lines is not None:
            self._lines.on_lines([one_line(line, characters_max=1000)])

    def kill_for(self, reason: str) -> None:
        self._sandbox.kill_for(reason)

    @contextmanager
    def excused(self) -> Iterator[None]:
        self._excused_until_s = math.inf
        try:
            yield
        finally:
            self._excused_until_s = asyncio.get_running_loop().time()

    @asynccontextmanager
    async def between_requests(self) -> AsyncIterator[bool]:
        with self.excused():
            async with self._holds.hold() as is_at_rest:
                yield is_at_rest and self._stop.phase != "signalled"

    @property
    def is_stopping(self) -> bool:
        return self._closing is not None

    @property
    def has_ended_cleanly(self) -> bool:
        return self._stop.is_clean

    async def close(self) -> None:
        self._closing = self._closing or asyncio.create_task(self._close(), name="stop of a process")
        await asyncio.shield(self._closing)

    # -- inside ------------------------------------------------------------------------------------

    async def _close(self) -> None:
        try:
            if self.alive and self._state != "starting" and not self._is_standby:  # these have nothing to finish
                await self._stop.run(self._withdraw, lambda: bool(self._channel and self._channel.activity.has_batch))
        finally:
            await self._reap()

    async def _withdraw(self) -> None:
        if self._channel is not None:
            await self._channels.withdraw(self._channel)

    async def _yield_to_stop(self) -> None:
        if self._stop.phase == "signalled":
            await self.close()
            raise NotReady(f"model {self._name} was stopped here")

    async def _shared(self, request: Survey | Count | Run | Inspect | OpenLog | Rewrite) -> Request:
        """The request, with the path at which the sandbox can read its input."""
        if isinstance(request, Count | Run) and (split := request.split) is not None:
            request = replace(request, split=replace(split, piece=await self._shared_piece(split.piece)))
        return replace(request, path=await self._files.share_input(request.path)) if self.alive else request

    async def _take_output(self, path: str, size: int) -> None:
        if size and not await self._files.take_output(path, size):
            await self._fail_protocol(f"it reported an output of {size} bytes, but did not write it")

    async def _shared_piece(self, piece: Piece, kept: int = SOURCES_MAX) -> Piece:
        if (files := piece.referenced) is None or not files.places or not self.alive:
            return piece
        return replace(piece, referenced=replace(files, path=await self._files.share_input(files.path, kept)))

    def _begin_log(self) -> None:
        """Paths are shortened to those that the model's owner knows."""
        write = self._channels.log_of(self._model, self._version, self.pid)
        own, packages = f"{self._folder}/", f"{self._sandbox.path[-1]}/"
        self._lines.on_lines = lambda lines: write([one.replace(own, "").replace(packages, "") for one in lines])

    def _kill_with_stack(self) -> None:
        """Let the process print where it hangs, for its log. The signal then ends it."""
        self._lines.is_frozen = True
        self.note("idunno ends this process at its timeout. It was here:")
        if not self._exited.is_set():
            with suppress(ProcessLookupError):
                os.kill(self.pid, STACK_SIGNAL)
        asyncio.get_running_loop().call_later(STACK_S, self._sandbox.kill)

    def _step(self, event: str) -> None:
        new = TRANSITIONS[self._state].get(event)
        if new is None:
            raise AssertionError(f"runner of {self._model!r}: no {event!r} in {self._state!r}")
        self._state = new

    async def _call(self, request: Request, kind: type[A], what: str, timeout_s: float) -> A:
        return await self._expect(kind, request, await self._exchange(request, what, timeout_s, timeout_s))

    async def _exchange(self, request: Request, what: str, timeout_s: float, left_s: float) -> Response:
        await self._yield_to_stop()
        if not self.alive:
            await self._reap()
            raise self._death_error()
        self._step("called")
        try:
            self._stdin.write(control.encode(request))
        except (BrokenPipeError, ConnectionResetError):
            await self._reap()
            raise self._death_error() from None
        # These are short, and often cancelled.
        is_split = isinstance(request, Count) and (request.split is not None or request.is_part)
        began_s = asyncio.get_running_loop().time()
        response = await self._await_response(
            what,
            timeout_s,
            left_s,
            stoppable=isinstance(request, Run | Resume | Sample | Direct | Continue) or is_split,
        )
        await self._yield_to_stop()
        if self._cpu_use is not None:
            self._cpu_use.tasks_s += asyncio.get_running_loop().time() - began_s
        self._step("responded")
        return response

    async def _expect(self, kind: type[A], request: Request, response: Response) -> A:
        if isinstance(response, Refused):
            raise error_of(response)
        if not isinstance(response, kind):
            await self._fail_protocol(f"it sent {type(response).__name__} in response to {type(request).__name__}")
        return response

    async def _await_response(self, what: str, timeout_s: float, left_s: float, *, stoppable: bool = False) -> Response:
        """Return the next response. If this raises, the process is gone, or has stopped its work
        and is idle. `left_s`: what earlier turns have left of the timeout."""
        patience = self._patience(what, timeout_s)
        try:
            if patience is None:
                return await self._responses.read_within(left_s, lambda: self._requests_s)
            async with patience.timeout(self.pid):
                return await self._responses.read()
        except TimeoutError:
            await self._yield_to_stop()
            limit = f"{timeout_s:g} s" if patience is None else patience.limit_text
            slow = f"model {self._name} did not {what} within {limit} and was "
            if stoppable and await self._try_stop(STOP_S):
                raise ModelFailed(f"{slow}stopped") from None
            self._kill_with_stack()
            await self._exited.wait()
            await self._reap()
            hint = f"; {how_to_raise('load_timeout', self._model)}" if what == LOAD else ""
            raise ModelFailed(f"{slow}killed{hint}{self._last_output()}") from None
        except DecodeError as error:
            await self._fail_protocol(str(error))
        except (asyncio.IncompleteReadError, ConnectionError):
            await self._yield_to_stop()
            await self._reap()
            raise self._death_error() from None
        except asyncio.CancelledError:
            if self._has_state:  # a kill would lose that, and open requests, so its rows may finish
                is_idle = await self._try_stop(STOP_S + self._call_s)
            else:
                is_idle = stoppable and await self._try_stop(STOP_S)
            if not is_idle:
                self._abandon()
            raise
        except BaseException:
            self._abandon()
            raise

    def _patience(self, what: str, timeout_s: float) -> Patience | None:
        """The timeout for a step of the start; None for other work."""
        if what in (START, IMPORT):
            return Patience(timeout_s)
        if what == LOAD:
            return Patience(timeout_s, counts_cpu=True, on_excused=self._set_load_clock)
        return None

    def _set_load_clock(self, excused_s: float) -> None:
        if self._channel is not None:
            self._channel.activity.set_excused(excused_s)

    async def _try_stop(self, timeout_s: float) -> bool:
        """Ask the process to stop its task. Returns whether it did, and is idle."""
        if self._stop.phase == "signalled":
            return False
        try:
            self._stdin.write(control.encode(Stop()))
            if isinstance(await self._responses.read_within(timeout_s, lambda: self._holds.total_s), Paused):
                await self._responses.read_within(timeout_s, lambda: self._holds.total_s)  # the first crossed the Stop
        except (TimeoutError, DecodeError, asyncio.IncompleteReadError, ConnectionError) as error:
            log.info("model not stopped", extra={"model": self._model, "error": str(error)})
            return False
        except BaseException:
            self._abandon()
            raise
        self._step("responded")
        return True

    def _abandon(self) -> None:
        if self._stop.phase != "signalled":  # else it may be saving
            self._kill()
            self._state = "dead"

    async def _fail_protocol(self, how: str) -> NoReturn:
        await self._reap()
        raise ModelFailed(f"the process of model {self._name} broke the protocol and was killed: {how}")

    def _kill(self) -> None:
        try:
            os.killpg(self.pid, signal.SIGKILL)
        except ProcessLookupError:
            return  # the whole group is gone

    async def _end_group(self) -> None:
        """After the process has exited, kill what it forked, so that the pipes are released."""
        await self._exited.wait()
        self._kill()
        self._stop.on_exit()
        if self._hang_timer is not None:
            self._hang_timer.cancel()
        channel, had_requests = self._channel, False
        self._died_in_request = channel is not None and channel.activity.request_since() is not None
        if self._sandbox.kill_reason or (self._died_in_request and not self._stop.is_clean):  # no task may report it
            await asyncio.wait(self._tasks[:1], timeout=LAST_LINES_S)
            # The last lines may hold a user's data, which does not belong in the log.
            log.warning("model's process ended", extra={"model": self._model, "error": self._exit_reason()})
        if self._lines.on_lines is not None and (self.returncode or self._died_in_request) and not self._stop.is_clean:
            write, note = self._lines.on_lines, f"idunno: this process has ended: {self._exit_reason()}"
            self._tasks[0].add_done_callback(lambda _: write([note]))  # after its last lines
        if channel is not None:
            # Otherwise a few poison requests in a row would block all others for half a minute.
            had_requests = channel.activity.requests_s > 0 or self._died_in_request
            if self._died_in_request or self._is_web:
                channel.report_death(self._exit_reason() + self._last_output())
            self._channels.ended(channel)
            channel.close()
            self._channel = None
        self.on_exit(had_requests)

    def _publish(self, signature: Signature | None) -> None:
        if self._channel is not None and not self._is_standby:
            self._channels.opened(self._channel, signature)

    def _check_hung(self) -> None:
        """Kill the process if a request hangs in it. The gateway cannot tell that from a task."""
        loop, channel = asyncio.get_running_loop(), self._channel
        since_s, is_idle = None, self._state == "idle"
        if channel is not None and self._stop.phase != "signalled":  # a save may block its loop
            since_s = channel.activity.request_since() or channel.unread_since(loop.time(), is_idle=is_idle)
        left_s = self._call_s - (0 if since_s is None else loop.time() - max(since_s, self._excused_until_s))
        if left_s <= 0:
            log.warning("request hangs: model killed", extra={"model": self._model, "seconds": self._call_s})
            self._sandbox.kill_reason = f"{TIMED_OUT} {self._call_s:g} s; {how_to_raise('timeout', self._model)}"
            self._kill_with_stack()
        else:
            self._hang_timer = loop.call_later(min(until_beat_s(CHECK_S), left_s), self._check_hung)

    async def _reap(self) -> None:
        """Kill what is left of the group and wait until the process is reaped and its last lines
        are read."""
        if self._stdout.at_eof():
            # It is exiting by itself, and its exit status is more informative than our signal.
            await is_set_within(self._exited, EXIT_S)
        if not self._exited.is_set():
            self._kill()
        await self._exited.wait()
        self._step("died")
        # A grandchild that left the group may hold the pipe open. The lines read so far are enough.
        _, pending = await asyncio.wait(self._tasks, timeout=EXIT_S)
        for task in pending:
            task.cancel()
        await self._sandbox.close()

    @property
    def _name(self) -> str:
        return self._model or "(none loaded)"

    def _last_output(self) -> str:
        return LAST_LINES + lines if (lines := self._lines.last()) else ""

    def _exit_reason(self) -> str:
        return self._sandbox.kill_reason or ending(self.returncode)

    def _death_error(self) -> ModelDied | NotReady:
        how = self._exit_reason()
        if self._died_in_request:
            return NotReady(f"model {self._name} died of a request, not of this task: {how}")
        killed = self.returncode == -signal.SIGKILL and not self._sandbox.kill_reason
        return ModelDied(f"model {self._name} died: {how}{self._last_output()}", how, killed=killed)
