"""The life of a model's child process, from its start to its exit.

Rule 1: the process leads its own process group, so the processes that it forked die with it.
Rule 2: the error after the death of a process says how it ended (signal or exit status), and has
        its last lines.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from idunno.base.causes.cause import NO_CAUSE, Cause, Why
from idunno.base.errors import NotReady
from idunno.base.tasks import is_set_within
from idunno.base.text import one_line
from idunno.ipc.control import STACK_SIGNAL
from idunno.ipc.last_lines import LastLines, MaskedOutput
from idunno.ipc.spawn import ending
from idunno.models.signature import Signature
from idunno.models.timeouts import CALL_S, how_to_raise
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.scheduler.state.printed_lines import LAST_LINES
from idunno.worker.child.gate import AgentGate
from idunno.worker.child.hang_watch import HangWatch
from idunno.worker.child.online import OnlineRequests
from idunno.worker.child.states import TRANSITIONS
from idunno.worker.hosting.channels import OpenGate, ProcessChannel, ProcessChannels
from idunno.worker.processes.runner import ModelDied
from idunno.worker.stopping.stops import EXIT_S, ProcessStop

log = logging.getLogger("idunno.worker")

LAST_LINES_S: Final = 0.1
"""Timeout for reading the last output of a process that has exited."""
STACK_S: Final = 0.5
"""Timeout for printing the stack of a process that hangs."""


class ChildProcess:
    """One process of the operating system. `on_exit`: as in Runner."""

    def __init__(
        self,
        sandbox: Sandbox,
        channel: ProcessChannel | None,
        channels: ProcessChannels,
        on_exit: Callable[[bool], None],
        open_gate: OpenGate | None = None,
    ) -> None:
        self._sandbox, self._channels, self._on_exit, pipes = sandbox, channels, on_exit, sandbox.pipes
        if pipes.stdin is None or pipes.stdout is None or pipes.stderr is None:
            raise AssertionError("a model's process has three pipes")
        self.stdin, self.stdout, self.stderr = pipes.stdin, pipes.stdout, MaskedOutput(pipes.stderr.read)
        self.state = "starting"

        # The load sets these.
        self.model, self.version = "", 0
        self.is_standby = self.is_web = False
        self.has_state = False  # a kill would lose more than its task
        self.call_s = CALL_S

        self.online = OnlineRequests(channel, channels)
        self.hang_watch = HangWatch(self._waiting_since_s, self._kill_for_hang)
        self.stop = ProcessStop(channels.stops, sandbox)
        self._gate = None if open_gate is None else AgentGate(open_gate())
        self._exited, self._lines = pipes.exited, LastLines()
        self._kill_cause = NO_CAUSE
        self._died_in_request = False  # in an online request, that is
        self._closing: asyncio.Task[None] | None = None
        self._reading = asyncio.create_task(self._lines.read(self.stderr))
        self._ending = asyncio.create_task(self._follow_exit())

    @property
    def alive(self) -> bool:
        return self.state != "dead" and not self._exited.is_set()

    @property
    def pid(self) -> int:
        return self._sandbox.transport.get_pid()

    @property
    def returncode(self) -> int | None:
        """None while it runs, negative for a signal."""
        return self._sandbox.transport.get_returncode()

    @property
    def name(self) -> str:
        return self.model or "(none loaded)"

    def step(self, event: str) -> None:
        new = TRANSITIONS[self.state].get(event)
        if new is None:
            raise AssertionError(f"runner of {self.model!r}: no {event!r} in {self.state!r}")
        self.state = new

    # -- serving -----------------------------------------------------------------------------------

    def begin_log(self, folder: str) -> None:
        """Paths are shortened to those that the model's owner knows. `folder`: the model's."""
        write = self._channels.log_of(self.model, self.version, self.pid)
        own, packages = f"{folder}/", f"{self._sandbox.path[-1]}/"
        self._lines.on_lines = lambda lines: write([one.replace(own, "").replace(packages, "") for one in lines])

    def end_log(self) -> None:
        self._lines.on_lines = None

    def note(self, line: str) -> None:
        if self._lines.on_lines is not None:
            self._lines.on_lines([one_line(line, characters_max=1000)])

    def begin_serving(self, signature: Signature | None) -> None:
        if self.online.has_channel:
            self.online.label(self.model, self.version, self.pid)
            self.hang_watch.begin(self.call_s)
        self.publish(signature)

    def publish(self, signature: Signature | None) -> None:
        if not self.is_standby:
            self.online.publish(signature)

    async def pass_gate(self) -> None:
        """As in Runner."""
        if self._gate is not None:
            await self._gate.passed(self.name)

    def _waiting_since_s(self) -> float | None:
        if self.is_signalled:  # a save may block its loop
            return None
        return self.online.waiting_since_s(is_idle=self.state == "idle")

    # -- the orderly stop --------------------------------------------------------------------------

    @property
    def is_stopping(self) -> bool:
        return self.stop.is_ordered.is_set() or self.stop.phase in ("draining", "signalled")

    @property
    def is_signalled(self) -> bool:
        return self.stop.phase == "signalled"

    async def close(self) -> None:
        self.stop.is_ordered.set()
        await self.close_when_done()

    async def close_when_done(self) -> None:
        self._closing = self._closing or asyncio.create_task(self._close(), name="stop of a process")
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        try:
            if self.alive and self.state != "starting" and not self.is_standby:  # these have nothing to finish
                await self.stop.run(self.online)
        finally:
            await self.reap()

    # -- kills -------------------------------------------------------------------------------------

    def abandon(self) -> None:
        """Kill it without waiting."""
        if not self.is_signalled:  # else it may be saving
            self._kill()
            self.state = "dead"

    async def end_with_stack(self) -> None:
        """End it at the timeout of the agent's request."""
        self._kill_with_stack()
        await self._exited.wait()
        await self.reap()

    def _kill_for_hang(self) -> None:
        log.warning("request hangs: model killed", extra={"model": self.model, "seconds": self.call_s})
        how = how_to_raise("timeout", self.model)
        self._sandbox.kill_reason = f"it did not answer a request within {self.call_s:g} s; {how}"
        self._kill_cause = Cause(Why.KILLED_AT_TIMEOUT)
        self._kill_with_stack()

    def _kill_with_stack(self) -> None:
        """Let the process print where it hangs, for its log. The signal then ends it."""
        self._lines.is_frozen = True
        self.note("idunno ends this process at its timeout. It was here:")
        if not self._exited.is_set():
            with suppress(ProcessLookupError):
                os.kill(self.pid, STACK_SIGNAL)
        asyncio.get_running_loop().call_later(STACK_S, self._sandbox.kill)

    def _kill(self) -> None:
        with suppress(ProcessLookupError):  # the whole group is gone
            os.killpg(self.pid, signal.SIGKILL)

    # -- the exit ----------------------------------------------------------------------------------

    async def _follow_exit(self) -> None:
        await self._exited.wait()
        self._kill()  # what it forked, so that the pipes are released
        self.stop.on_exit()
        self.hang_watch.end()
        self._died_in_request = self.online.has_request
        await self._log_exit()
        # Otherwise a few poison requests in a row would block all others for half a minute.
        had_requests = self.online.total_s > 0 or self._died_in_request
        if self._died_in_request or self.is_web:
            self.online.report_death(self.exit_reason + self.last_output(), self._kill_cause)
        self.online.end()
        self._on_exit(had_requests)

    async def _log_exit(self) -> None:
        if self._sandbox.kill_reason or (self._died_in_request and not self.stop.is_clean):  # no task may report it
            await asyncio.wait([self._reading], timeout=LAST_LINES_S)
            # The last lines may hold a user's data, which does not belong in the log.
            log.warning("model's process ended", extra={"model": self.model, "error": self.exit_reason})
        if self._lines.on_lines is not None and (self.returncode or self._died_in_request) and not self.stop.is_clean:
            write, note = self._lines.on_lines, f"idunno: this process has ended: {self.exit_reason}"
            self._reading.add_done_callback(lambda _: write([note]))  # after its last lines

    async def reap(self) -> None:
        """Kill what is left of the group and wait until the process is reaped and its last lines
        are read."""
        if self.stdout.at_eof():
            # It is exiting by itself, and its exit status is more informative than our signal.
            await is_set_within(self._exited, EXIT_S)
        if not self._exited.is_set():
            self._kill()
        await self._exited.wait()
        self.step("died")
        # A grandchild that left the group may hold the pipe open. The lines read so far are enough.
        _, pending = await asyncio.wait([self._reading, self._ending], timeout=EXIT_S)
        for task in pending:
            task.cancel()
        if self._gate is not None:
            self._gate.close()
        await self._sandbox.close()

    @property
    def exit_reason(self) -> str:
        return self._sandbox.kill_reason or ending(self.returncode)

    def last_output(self) -> str:
        return LAST_LINES + lines if (lines := self._lines.last()) else ""

    def death_error(self) -> ModelDied | NotReady:
        """The error for the agent's request, after `reap`."""
        how = self.exit_reason
        if self._died_in_request:
            return NotReady(f"model {self.name} died of a request, not of this task: {how}")
        killed = self.returncode == -signal.SIGKILL and not self._sandbox.kill_reason
        return ModelDied(f"model {self.name} died: {how}{self.last_output()}", how, killed=killed)
