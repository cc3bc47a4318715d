"""The node's side of a fork server, which saves short processes the start of Python (decision 97).

A forked process looks like any subprocess to its Sandbox, which enforces the same limits on it.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from idunno.base import tasks
from idunno.ipc.last_lines import LastLines
from idunno.ipc.patience import Patience
from idunno.ipc.spawn import ending
from idunno.sandbox.child import fork_server
from idunno.sandbox.child.launcher import FLAGS, Plan
from idunno.sandbox.host.environment import OWN_INTERPRETER, Interpreter

START_S: Final = 120.0
"""Enough to start Python on an overloaded machine."""


class _Running(NamedTuple):
    server: asyncio.subprocess.Process
    requests: socket.socket


class ForkServer:
    """Forks one process at a time, with `module` imported. It starts on first use: `aclose` it.

    Such a process has no descriptor but its standard error, and runs no exit handlers.
    """

    def __init__(self, module: str, interpreter: Interpreter = OWN_INTERPRETER) -> None:
        self._module, self.interpreter = module, interpreter
        self._running: _Running | None = None

    async def fork(
        self,
        pipes: asyncio.SubprocessProtocol,
        module: str,
        plan: Plan,
        arguments: Sequence[str],
        variables: Mapping[str, str],
    ) -> asyncio.SubprocessTransport:
        """Run the launcher in a new process. The one before must have ended. Raises OSError."""
        if self._running is None or self._running.server.returncode is not None:
            await self.aclose()
            self._running = await self._start(variables)
        server, requests = self._running
        words = [module, json.dumps(plan._replace(parent=server.pid)), *arguments]
        request = json.dumps([words, variables, plan.write]).encode()
        process = _Forked(pipes)
        try:
            with await process.open_stderr() as stderr:
                socket.send_fds(requests, [request], [stderr.fileno()])
            async with Patience(START_S).timeout(server.pid):
                pid = await _started(server)
        except BaseException:
            await self.aclose()  # its report would be taken for that of the next process
            raise
        process.watch(pid, server)
        return process

    async def aclose(self) -> None:
        """End the server. The system then kills a process that it has forked."""
        if self._running is not None:
            server, requests = self._running
            self._running = None
            tasks.kill_process(server)
            requests.close()
            await server.wait()

    async def _start(self, variables: Mapping[str, str]) -> _Running:
        command = (self.interpreter.executable, *FLAGS, fork_server.__file__, str(os.getpid()), self._module)
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        try:
            with theirs:
                server = await tasks.start_process(
                    *command, stdin=theirs.fileno(), stderr=asyncio.subprocess.PIPE, env=variables, cwd="/"
                )
        except BaseException:
            ours.close()
            raise
        return _Running(server, ours)


class _Forked(asyncio.SubprocessTransport, asyncio.Protocol):
    """The transport of a forked process, and the protocol of its standard error."""

    def __init__(self, pipes: asyncio.SubprocessProtocol) -> None:
        super().__init__()
        self._pipes = pipes
        self._stderr: asyncio.BaseTransport | None = None
        self._status: int | None = None

    async def open_stderr(self) -> socket.socket:
        """Returns the end for the process. The node's end closes after that one."""
        # uvloop would close a descriptor twice if it were a pipe's, or if the call were cancelled.
        reader, writer = socket.socketpair()
        try:
            await asyncio.shield(asyncio.get_running_loop().connect_read_pipe(lambda: self, reader))
        except BaseException:
            writer.close()
            raise
        return writer

    def watch(self, pid: int, server: asyncio.subprocess.Process) -> None:
        self._pid = pid
        self._report = asyncio.create_task(_ended(server), name="end of a forked process")
        self._report.add_done_callback(self._on_report)

    def _on_report(self, report: asyncio.Task[int]) -> None:
        if report.cancelled():  # a loop that ends cancels all tasks, but the Sandbox awaits the exit
            with suppress(ProcessLookupError):
                os.killpg(self._pid, signal.SIGKILL)
            self._status = -signal.SIGKILL
        else:
            self._status = report.result()
        self._pipes.process_exited()

    def get_pid(self) -> int:
        return self._pid

    def get_returncode(self) -> int | None:
        return self._status

    def get_pipe_transport(self, fd: int) -> asyncio.BaseTransport | None:
        return self._stderr if fd == 2 else None

    def close(self) -> None:
        if self._stderr is not None:
            self._stderr.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._stderr = transport
        self._pipes.connection_made(self)

    def data_received(self, data: bytes) -> None:
        self._pipes.pipe_data_received(2, data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._pipes.pipe_connection_lost(2, exc)


async def _started(server: asyncio.subprocess.Process) -> int:
    """The id of the new process. Raises OSError."""
    assert server.stdout is not None
    assert server.stderr is not None
    match (await server.stdout.readline()).split():
        case [b"started", pid]:
            return int(pid)
        case [b"ended", status]:
            raise OSError(ending(int(status)))
    lines = LastLines()
    await lines.read(server.stderr)
    raise OSError(f"the fork server has ended: {lines.newest() or ending(await server.wait())}")


async def _ended(server: asyncio.subprocess.Process) -> int:
    """The exit status of the process. If the server has died, the system has killed it."""
    assert server.stdout is not None
    report = await server.stdout.readline()
    return int(report.removeprefix(b"ended ")) if report else -signal.SIGKILL
