"""The agent's requests to a model's process, and their timeouts.

Rule 1: one request at a time, each with a deadline. When the caller stops waiting (deadline or
        cancellation) a task is stopped between two of its chunks. If that takes longer than
        STOP_S, or the caller is cancelled again, the process is killed, because there is no other
        way to stop a model. Every other request is ended by killing at once.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final, NoReturn

from idunno.base.errors import DecodeError, ModelFailed, NotReady
from idunno.ipc import control
from idunno.ipc.control import (
    Continue,
    Count,
    Direct,
    Load,
    Paused,
    Ready,
    Refused,
    Request,
    Response,
    Resume,
    Run,
    Sample,
    Stop,
    TaskResult,
    Upcoming,
)
from idunno.ipc.patience import Patience
from idunno.models.timeouts import how_to_raise
from idunno.worker.child.process import ChildProcess
from idunno.worker.child.responses import Responses, charged_s, error_of
from idunno.worker.processes.runner import NextTurn

log = logging.getLogger("idunno.worker")

START_S: Final = 30.0
"""How long a start may make no progress."""
STOP_S: Final = 5.0
"""Timeout for stopping a cancelled task. A chunk takes 0.25 s; only a much slower one gets the
process killed, which costs seconds without responses."""

START: Final = "start"
IMPORT: Final = "import its libraries"
LOAD: Final = "load"
TASK: Final = "finish a task"


class Exchange:
    """The requests and responses on the pipes of one process. Its methods raise as Runner's do.
    `what` completes "the model did not ..."."""

    def __init__(self, process: ChildProcess) -> None:
        self._process, self._online = process, process.online
        self._responses, self._now_s = Responses(process.stdout), asyncio.get_running_loop().time
        self.total_s = 0.0  # spent on the requests that were answered

    async def started(self) -> None:
        response = await self._await_response(START, START_S, START_S)
        if not isinstance(response, Ready):
            await self.fail_protocol(f"its first message was {type(response).__name__}")
        self._process.step("ready")

    async def call[A: Response](self, request: Request, kind: type[A], what: str, timeout_s: float) -> A:
        return await self._expect(kind, request, await self._ask(request, what, timeout_s, timeout_s))

    async def call_in_turns(self, step: Request, next_turn: NextTurn, timeout_s: float) -> TaskResult:
        left_s = timeout_s
        while True:
            began_s, requests_s = self._now_s(), self._online.uncharged_s
            response = await self._ask(step, TASK, timeout_s, left_s)
            if not isinstance(response, Paused):
                return await self._expect(TaskResult, step, response)
            left_s -= charged_s(self._now_s() - began_s, self._online.uncharged_s - requests_s)
            try:
                step = Resume(await next_turn(max(0, response.rows)))
            except BaseException:
                await self._stop_paused()
                raise

    def announce(self, upcoming: Upcoming) -> None:
        if self._process.alive and not self._process.stdin.is_closing():
            self._process.stdin.write(control.encode(upcoming))

    async def fail_protocol(self, how: str) -> NoReturn:
        await self._process.reap()
        raise ModelFailed(f"the process of model {self._process.name} broke the protocol and was killed: {how}")

    async def fail_as_dead(self) -> NoReturn:
        await self._process.reap()
        raise self._process.death_error() from None

    async def _ask(self, request: Request, what: str, timeout_s: float, left_s: float) -> Response:
        await self._yield_to_stop()
        if not self._process.alive:
            await self.fail_as_dead()
        self._process.step("called")
        try:
            self._process.stdin.write(control.encode(request))
        except BrokenPipeError, ConnectionResetError:
            await self.fail_as_dead()
        began_s = self._now_s()
        response = await self._await_response(what, timeout_s, left_s, stoppable=_is_stoppable(request))
        await self._yield_to_stop()
        self.total_s += self._now_s() - began_s
        self._process.step("responded")
        return response

    async def _expect[A: Response](self, kind: type[A], request: Request, response: Response) -> A:
        if not isinstance(request, Load):  # it acknowledges nothing, and must not need a quorum
            await self._process.pass_gate()
            await self._yield_to_stop()
        if isinstance(response, Refused):
            raise error_of(response)
        if not isinstance(response, kind):
            await self.fail_protocol(f"it sent {type(response).__name__} in response to {type(request).__name__}")
        return response

    async def _await_response(self, what: str, timeout_s: float, left_s: float, *, stoppable: bool = False) -> Response:
        """Return the next response. If this raises, the process is gone, or has stopped its work
        and is idle. `left_s`: what earlier turns have left of the timeout."""
        process, patience = self._process, self._patience(what, timeout_s)
        try:
            if patience is None:
                return await self._responses.read_within(left_s, lambda: self._online.uncharged_s)
            async with patience.timeout(process.pid):
                return await self._responses.read()
        except TimeoutError:
            limit = f"{timeout_s:g} s" if patience is None else patience.limit_text
            await self._fail_as_slow(what, limit, stoppable=stoppable)
        except DecodeError as error:
            await self.fail_protocol(str(error))
        except asyncio.IncompleteReadError, ConnectionError:
            await self._yield_to_stop()
            await self.fail_as_dead()
        except asyncio.CancelledError:
            if process.has_state:  # a kill would lose that, and open requests, so its rows may finish
                is_idle = await self._try_stop(STOP_S + process.call_s)
            else:
                is_idle = stoppable and await self._try_stop(STOP_S)
            if not is_idle:
                process.abandon()
            raise
        except BaseException:
            process.abandon()
            raise

    def _patience(self, what: str, timeout_s: float) -> Patience | None:
        """The timeout for a step of the start; None for other work."""
        if what in (START, IMPORT):
            return Patience(timeout_s)
        if what == LOAD:
            return Patience(timeout_s, counts_cpu=True, on_excused=self._online.set_load_clock)
        return None

    async def _fail_as_slow(self, what: str, limit: str, *, stoppable: bool) -> NoReturn:
        await self._yield_to_stop()
        slow = f"model {self._process.name} did not {what} within {limit} and was "
        if stoppable and await self._try_stop(STOP_S):
            raise ModelFailed(f"{slow}stopped") from None
        await self._process.end_with_stack()
        hint = f"; {how_to_raise('load_timeout', self._process.model)}" if what == LOAD else ""
        raise ModelFailed(f"{slow}killed{hint}{self._process.last_output()}") from None

    async def _yield_to_stop(self) -> None:
        if self._process.is_signalled:
            await self._process.close()
            raise NotReady(f"model {self._process.name} was stopped here")

    async def _stop_paused(self) -> None:
        process = self._process
        if process.alive:
            process.step("called")
            if not await self._try_stop(STOP_S + process.call_s * process.has_state):
                process.abandon()

    async def _try_stop(self, timeout_s: float) -> bool:
        """Ask the process to stop its task. Returns whether it did, and is idle."""
        if self._process.is_signalled:
            return False
        holds = self._online.holds
        try:
            self._process.stdin.write(control.encode(Stop()))
            if isinstance(await self._responses.read_within(timeout_s, lambda: holds.total_s), Paused):
                await self._responses.read_within(timeout_s, lambda: holds.total_s)  # the first crossed the Stop
        except (TimeoutError, DecodeError, asyncio.IncompleteReadError, ConnectionError) as error:
            log.info("model not stopped", extra={"model": self._process.model, "error": str(error)})
            return False
        except BaseException:
            self._process.abandon()
            raise
        self._process.step("responded")
        return True


def _is_stoppable(request: Request) -> bool:
    if isinstance(request, Count):  # those of splits are short, and often cancelled
        return request.split is not None or request.is_part
    return isinstance(request, Run | Resume | Sample | Direct | Continue)
