"""The orderly stop of processes that run a model's code. runner/stop/ is the process's side."""

from __future__ import annotations

import asyncio
import math
import signal
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, Protocol

from idunno.base.tasks import abandon
from idunno.ipc import control
from idunno.ipc.spawn import ending
from idunno.models.hosted.stopping import EXIT_WORK_CUT, STOP_TIMEOUT_MAX_S, WORK_S, stop_timeout_s
from idunno.worker.stopping.stated_times import stop_grace_s

if TYPE_CHECKING:
    from idunno.sandbox.host.sandboxes import Sandbox

CHECK_S: Final = 0.25
"""A deadline may change during its wait."""
EXIT_S: Final = 2.0
"""A process without a user's code ends within milliseconds after its stdin is closed."""
KILLS_KEPT: Final = 256
_CLEAN_STATUSES: Final = (0, -signal.SIGTERM, 128 + signal.SIGTERM)
"""A handler may end by raising its signal again."""


class Kill(NamedTuple):
    """A stop that has cut off a process or its work."""

    model: str
    version: int
    pid: int
    reason: str  # with the remedy
    has_volume: bool
    at_s: float  # by the loop's clock


class OpenWork(Protocol):
    """What the stop of a process waits for."""

    @property
    def has_batch(self) -> bool: ...

    @property
    def has_work(self) -> bool:
        """Whether it has a batch, a web request or long work."""
        ...

    async def withdraw(self, *, without_deadline: bool = False) -> None:
        """The gateway's drain."""
        ...


class Stops:
    """What the stops of a node's processes share."""

    def __init__(self) -> None:
        self.setting_of: Callable[[str], int] = lambda model: 0
        self.kills: deque[Kill] = deque(maxlen=KILLS_KEPT)
        self.living: set[ProcessStop] = set()  # of the processes with a user's code
        self.drains_end_s = self.waits_end_s = self.wait_max_s = math.inf
        self.cap_remedy = ""

    def of(self, model: str) -> list[ProcessStop]:
        return [one for one in self.living if one.model == model]

    def cap(self, *, drain_s: float, wait_s: float, remedy: str) -> None:
        """Limit all stops, also those under way: drains end in `drain_s`, and a process then has at
        most `wait_s`. A further call can only shorten that."""
        now_s = asyncio.get_running_loop().time()
        self.drains_end_s = min(self.drains_end_s, now_s + drain_s)
        self.waits_end_s = min(self.waits_end_s, now_s + drain_s + wait_s)
        self.wait_max_s, self.cap_remedy = min(self.wait_max_s, wait_s), remedy


class ProcessStop:
    """The stop of one process."""

    def __init__(self, stops: Stops, sandbox: Sandbox) -> None:
        self._stops, self._sandbox = stops, sandbox
        self.phase: Literal["serving", "finishing", "draining", "signalled"] = "serving"
        """While it is finishing, it has no new requests, and no time limit for its work."""
        self.is_ordered = asyncio.Event()
        """Ends the phase "finishing", or skips it."""
        self.model, self.version = "", 0
        self.setting_s = 0  # a copy, since an undeploy deletes the settings before the stop
        self._grace_s = 0.0

    async def on_code_loading(self, model: str, version: int, folder: str) -> None:
        """From now on the process may have something to save."""
        if self._sandbox.container is not None:
            self._grace_s = await stop_grace_s(folder)
        self.model, self.version = model, version
        self.setting_s = self._stops.setting_of(model)
        if not self._sandbox.pipes.exited.is_set():
            self._stops.living.add(self)

    @property
    def timeout_s(self) -> float:
        if not self.model:
            return EXIT_S
        return stop_timeout_s(self.setting_s, has_volume=self._sandbox.has_volume, grace_s=self._grace_s)

    @property
    def is_clean(self) -> bool:
        status = self._sandbox.transport.get_returncode()
        return self.phase == "signalled" and status in _CLEAN_STATUSES and not self._sandbox.kill_reason

    async def run(self, work: OpenWork) -> None:
        """Returns when the process has exited, or was killed."""
        if not self._has_deadline():
            await self._finish(work)
        if self._has_deadline():
            await self._drain(work)
        if self._sandbox.commands is not None:
            await self._sandbox.commands.stop("its container was stopped")
        if not self._sandbox.pipes.exited.is_set():
            await self._signal_and_wait()

    def _has_deadline(self) -> bool:
        return self.is_ordered.is_set() or self._stops.drains_end_s != math.inf

    async def _finish(self, work: OpenWork) -> None:
        """Wait for all of its work, or until the stop gets a deadline."""

        def limit_s(has_work: bool = True) -> float:
            return math.inf if has_work and not self._has_deadline() else 0.0

        self.phase = "finishing"
        await self._wait(limit_s, work.withdraw(without_deadline=True), self.is_ordered.wait())
        await self._wait(lambda: limit_s(work.has_work or self._sandbox.has_commands), self.is_ordered.wait())

    async def _drain(self, work: OpenWork) -> None:
        self.phase, stops = "draining", self._stops
        batch_ends_s = asyncio.get_running_loop().time() + WORK_S
        await self._wait(lambda: stops.drains_end_s, work.withdraw())
        await self._wait(lambda: min(batch_ends_s, stops.drains_end_s) if work.has_batch else 0.0)

    async def _signal_and_wait(self) -> None:
        """At End, the process closes its connections and signals the app."""
        stdin = self._sandbox.pipes.stdin
        assert stdin is not None
        if not stdin.is_closing():
            stdin.write(control.encode(control.End()))
        stdin.close()
        self.phase, stops, began_s = "signalled", self._stops, asyncio.get_running_loop().time()
        wait_max_s = stops.wait_max_s  # a later cap counts from its own time

        def allowed_s() -> float:
            return max(0.0, min(self.timeout_s, wait_max_s, stops.waits_end_s - began_s))

        await self._wait(lambda: began_s + allowed_s())
        remedy = stops.cap_remedy if allowed_s() < self.timeout_s else self._remedy()
        self._sandbox.kill_for(f"it was killed {allowed_s():.0f} s after the signal to stop; {remedy}")

    def on_exit(self) -> None:
        self._stops.living.discard(self)
        if self.phase in ("serving", "finishing") or not self.model:
            return
        status = self._sandbox.transport.get_returncode()
        if status == EXIT_WORK_CUT:
            self._sandbox.kill_reason = (
                "its requests or background tasks did not finish in time, and were cancelled before its shutdown; "
                "stop it when they are done"
            )
        has_volume = self._sandbox.has_volume
        if self._sandbox.kill_reason or status == -signal.SIGKILL or (has_volume and not self.is_clean):
            reason = self._sandbox.kill_reason or f"{ending(status)}; see `idunno logs --model {self.model}`"
            pid, now_s = self._sandbox.transport.get_pid(), asyncio.get_running_loop().time()
            self._stops.kills.append(Kill(self.model, self.version, pid, reason, has_volume, now_s))

    def _remedy(self) -> str:
        if not self.model or self.timeout_s >= STOP_TIMEOUT_MAX_S:
            return "no longer wait is possible"
        return f"allow more time with `idunno config {self.model} --stop-timeout SECONDS`"

    async def _wait(self, deadline_s: Callable[[], float], *others: Awaitable[object]) -> None:
        """Wait for the deadline, the exit, or one of the others."""
        waits = [asyncio.ensure_future(one) for one in (self._sandbox.exited(), *others)]
        try:
            while True:
                left_s = deadline_s() - asyncio.get_running_loop().time()
                done, _ = await asyncio.wait(waits, timeout=min(left_s, CHECK_S), return_when=asyncio.FIRST_COMPLETED)
                if done or left_s <= 0:
                    await asyncio.gather(*done)
                    return
        finally:
            await abandon(*waits)
