"""A command from its start to its outcome: its streams, and the watch over its caller's right."""

from __future__ import annotations

import asyncio
import re
import shlex
import signal
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

from idunno.base.errors import InvalidArgument, NotReady, PermissionDenied, Unconfirmed
from idunno.base.tasks import abandon, is_set_within
from idunno.features.exec import api, core
from idunno.features.exec.api import ExecRequest, ExecResult
from idunno.ipc.last_lines import LastLines, MaskedOutput
from idunno.node.system.context import NodeContext
from idunno.sandbox.child.exec_messages import Run
from idunno.sandbox.containers.configuration import error_in
from idunno.sandbox.host.commands import Command, ContainerCommands, Pipe
from idunno.wire.calls import Call, pack

if TYPE_CHECKING:
    from idunno.worker.processes.life_cycle import Process

CHUNK_BYTES: Final = 256 * 1024
START_S: Final = 60.0
CHECK_S: Final = 0.5
REASON_S: Final = 2.0
"""How long the end of a command waits to learn why its container has ended."""
PRINT_PAUSE_S: Final = 0.02
"""The pause after each read of a detached command, so that it cannot keep the node's loop busy."""
NOT_FOUND, NOT_EXECUTABLE = 127, 126  # as in a shell
_CAUSE_IN_RUNC: Final = re.compile(r'unable to start container process: (?:exec: )?(.*)"')
_NO_PROGRAM: Final = re.compile(r"executable file .*not found|stat .*: no such file")
"""As runc and crun word it."""


class RunningCommand:
    """One command on its worker. Its owner must `close` it, unless it is `detached`."""

    def __init__(
        self,
        node: NodeContext,
        call: Call[ExecRequest],
        container: core.Container,
        process: Process,
        commands: ContainerCommands,
        command: Command,
    ) -> None:
        self._node, self._container, self._process = node, container, process
        self._commands, self._command = commands, command
        self._request, self._actor = call.request, call.actor
        self._entry = None if call.request.detach else call.peer.node
        self._logins = core.logins_of(node.machine, call.actor.name, with_ci_values=call.request.detach)
        self._unread, self._has_input, self._is_input_ended = bytearray(), asyncio.Event(), False

    @classmethod
    async def begin(
        cls,
        node: NodeContext,
        call: Call[ExecRequest],
        container: core.Container,
        process: Process,
        commands: ContainerCommands,
    ) -> RunningCommand:
        """Raises IdunnoError if it has certainly not started."""
        request = call.request
        terminal = "" if request.detach else request.terminal
        command = await commands.begin(Run(request.command, terminal, request.size.rows, request.size.columns))
        return cls(node, call, container, process, commands, command)

    def close(self) -> None:
        self._command.close()

    def result(self, exit_code: int | None = None, warnings: Sequence[str] = (), error: str = "") -> ExecResult:
        return ExecResult(exit_code, self._node.name, self._container.version.version, list(warnings), error)

    async def started(self) -> ExecResult | None:
        """Wait for its start. Returns the outcome if its program cannot run. Raises Unconfirmed."""
        command = self._command
        if not await is_set_within(command.has_answered, START_S):
            raise _unknown(f"its container has not started it within {START_S:g} s")
        if command.is_started:
            return None
        await self._exit_code()
        error, program = error_in(await command.stderr.read(CHUNK_BYTES)), self._request.command[0]
        if found := _CAUSE_IN_RUNC.search(error):
            error = found[1].replace('\\"', '"')
        if not _NO_PROGRAM.search(error):
            return self.result(NOT_EXECUTABLE, error=f"{program[:200]} cannot be started: {error}")
        in_shell = f"idunno exec {self._request.model} -- sh -c {shlex.quote(' '.join(self._request.command)[:200])}"
        hint = f"; for a shell's syntax, run `{in_shell}`" if " " in program or "=" in program else ""
        return self.result(NOT_FOUND, error=f"the container has no program {program[:200]!r}{hint}")

    # -- with a client -----------------------------------------------------------------------------

    async def attached(self, call: Call[ExecRequest]) -> ExecResult:
        """Pass its streams until it has ended. Raises Unconfirmed."""
        await call.send(note=pack(api.Started()))
        async with self._beside(self._watch_caller(), self._receive(call), self._feed(call)):
            command = self._command
            await _all(self._send(command.stdout, call, b""), self._send(command.stderr, call, pack(api.Errors())))
            return self.result(await self._exit_code(), self._warnings())

    async def _send(self, pipe: Pipe, call: Call[ExecRequest], note: bytes) -> None:
        while data := await pipe.read(CHUNK_BYTES):
            await self._pass_gate()
            await call.send(data, note)

    async def _pass_gate(self) -> None:
        """The command may have written to the volume. Raises Unconfirmed."""
        try:
            await self._process.runner.pass_gate()
        except NotReady as error:
            raise _unknown(str(error)) from error

    async def _receive(self, call: Call[ExecRequest]) -> None:
        """It never waits for the command, so that Ctrl-C overtakes unread input."""
        while (item := await call.receive()) is not None:
            match api.CLIENT_NOTES.decode(item.note) if item.note else None:
                case api.Interrupt():
                    self._command.send_signal(signal.SIGINT)
                case api.Size(rows, columns):
                    self._command.resize(rows, columns)
                case api.EndOfInput():
                    self._is_input_ended = True
                case None:
                    if len(self._unread) + len(item.body) > api.WINDOW_BYTES:
                        raise InvalidArgument("its client has sent more input than it may")
                    self._unread += item.body
            self._has_input.set()

    async def _feed(self, call: Call[ExecRequest]) -> None:
        stdin = self._command.stdin
        with suppress(OSError):  # it reads no more, so the client's window stays full
            while self._unread or not self._is_input_ended:
                await self._has_input.wait()
                self._has_input.clear()
                while self._unread:
                    size = await stdin.write(bytes(self._unread[:CHUNK_BYTES]))
                    del self._unread[:size]
                    await call.send(note=pack(api.Taken(size)))
        if not self._command.has_terminal:
            self._command.end_input()

    # -- without one -------------------------------------------------------------------------------

    async def detached(self) -> None:
        """Write its output and its outcome to the model's log, and close it."""
        version, command = self._container.version, self._command
        write = self._node.channels.log_of(version.model, version.version, self._process.runner.pid)
        program = self._commands.mask.text(core.program_of(self._request.command))
        write([f"info: {self._actor.name} has started {program} with `idunno exec`"])
        command.end_input()
        try:
            async with self._beside(self._watch_caller()):
                await _all(self._log(command.stdout, write), self._log(command.stderr, write))
                exit_code = await self._exit_code()
            write([f"warning: {self._commands.mask.text(one)}" for one in self._warnings()])
            source = "idunno exec" if exit_code else "info"  # the log keeps idunno's notes among its errors
            write([f"{source}: {program} has ended with exit status {exit_code}"])
        except Unconfirmed as error:
            write([f"idunno exec: {program}: {error}"])
        except asyncio.CancelledError:
            write([f"idunno exec: {program}: {_unknown('its node was stopped')}"])
            raise
        finally:
            self.close()

    async def _log(self, pipe: Pipe, write: Callable[[list[str]], None]) -> None:
        async def read(size: int) -> bytes:
            await asyncio.sleep(PRINT_PAUSE_S)
            return await pipe.read(size)

        output, lines = MaskedOutput(read), LastLines()
        output.mask, lines.on_lines = self._commands.mask, write
        await lines.read(output)

    # -- its end -----------------------------------------------------------------------------------

    @asynccontextmanager
    async def _beside(self, *works: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
        """The context in which these run. The failure of one kills the command."""

        def on_done(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                self._command.kill_for(str(error))

        tasks = [asyncio.create_task(work) for work in works]
        for task in tasks:
            task.add_done_callback(on_done)
        try:
            yield
        finally:
            await abandon(*tasks)

    async def _watch_caller(self) -> None:
        """It reads only this node's state, so that an election ends no command."""
        machine, version = self._node.machine, self._container.version
        while not await is_set_within(self._command.has_ended, CHECK_S):
            version = machine.registry.version(version.model, version.version) or version
            core.check_caller(machine, self._actor, self._container._replace(version=version))
            if not self._logins <= core.logins_of(machine, self._actor.name, with_ci_values=self._request.detach):
                raise PermissionDenied(f"a login of {self._actor.name} was revoked")
            if any(one.node == self._entry and not one.is_alive for one in self._node.members()):
                raise Unconfirmed("the node that its caller had reached has failed")

    async def _exit_code(self) -> int:
        """Wait for its end. Raises Unconfirmed unless it has ended by itself."""
        command = self._command
        await command.has_ended.wait()
        if command.outcome.status is not None and not command.end_reason:
            await self._pass_gate()
            return command.outcome.status
        if not (command.end_reason or command.outcome.error):
            await is_set_within(self._process.is_gone, REASON_S)
        why = command.end_reason or command.outcome.error or "it was killed"
        if (stop := self._process.reason) is not None and not stop.is_optional:
            why = f"its container has ended, because {stop.text}"
        raise _unknown(why)

    def _warnings(self) -> list[str]:
        if not (count := self._command.outcome.left_running):
            return []
        processes = "1 process, which was" if count == 1 else f"{count} processes, which were"
        return [f"the command left {processes} killed: run long work with `idunno exec --detach`"]


def _unknown(why: str) -> Unconfirmed:
    return Unconfirmed(f"the command was ended, and its outcome is unknown: {why}")


async def _all(*works: Coroutine[Any, Any, None]) -> None:
    """As `gather`, but none outlasts an error."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        await asyncio.gather(*tasks)
    finally:
        await abandon(*tasks)
