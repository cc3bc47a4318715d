"""The node's side of the commands in one container (decision 116)."""

from __future__ import annotations

import asyncio
import errno
import json
import math
import os
import signal
import socket
import termios
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import Final

from idunno.base.errors import Exhausted, NotReady, TooLarge
from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks, is_set_within
from idunno.ipc.masking import Mask
from idunno.sandbox.child.container_usage import Usage, UsageFile
from idunno.sandbox.child.exec_messages import PACKET_BYTES_MAX, STARTED, Exit, Run
from idunno.sandbox.child.reaper import END_OF_INPUT

COMMANDS_MAX: Final = 32
TERMINATE_S: Final = 2.0
"""The time between SIGTERM and the kill. Requests may be waiting for the container's successor."""
KILLED_S: Final = 15.0
"""The timeout for the supervisor's report of a kill, which measures the container's files."""
HEADROOM_PERCENT: Final = 10
"""The share of its disk limit that an app may still write, whatever commands have left."""


class Pipe:
    """The node's end of a command's pipe or terminal. Close it only when nothing waits for it."""

    def __init__(self, descriptor: int) -> None:
        os.set_blocking(descriptor, False)
        self.file = os.fdopen(descriptor, "rb", buffering=0)
        self._has_news, self._is_final = asyncio.Event(), False

    def finish(self) -> None:
        """The command has ended. So does this, once it is empty: the app may have opened it too."""
        self._is_final = True
        self._has_news.set()

    async def read(self, size: int) -> bytes:
        """Empty at its end."""
        while (data := self._read_now(size)) is None and not self._is_final:
            await _readable(self.file.fileno(), self._has_news)
        return data or b""

    def _read_now(self, size: int) -> bytes | None:
        try:
            return self.file.read(size)
        except OSError as error:
            if error.errno != errno.EIO:  # the end of a terminal
                raise
            return b""

    async def write(self, data: bytes) -> int:
        """Returns how much it has taken. Raises OSError if the command no longer reads."""
        loop = asyncio.get_running_loop()
        while True:
            try:
                return os.write(self.file.fileno(), data)
            except BlockingIOError:
                await _ready(self.file.fileno(), asyncio.Event(), loop.add_writer, loop.remove_writer)


async def _readable(descriptor: int, event: asyncio.Event) -> None:
    loop = asyncio.get_running_loop()
    await _ready(descriptor, event, loop.add_reader, loop.remove_reader)


async def _ready(
    descriptor: int, event: asyncio.Event, add: Callable[..., None], remove: Callable[[int], object]
) -> None:
    """Wait for the descriptor, or for whatever else sets the event."""
    event.clear()
    add(descriptor, event.set)
    try:
        await event.wait()
    finally:
        remove(descriptor)


class Command:
    """One command. Its owner reads both outputs, and must `close` it. Raises OSError."""

    def __init__(self, run: Run, channel: socket.socket) -> None:
        self.is_started = self.has_terminal = self._is_closed = False
        self.has_answered = asyncio.Event()  # it has started, or ended
        self.has_ended = asyncio.Event()
        self.outcome = Exit(None)
        self.end_reason = ""  # why the node has ended it
        packet = json.dumps(run, ensure_ascii=False).encode()
        if len(packet) > PACKET_BYTES_MAX:
            raise TooLarge(f"a command has at most {PACKET_BYTES_MAX // 1024} KiB: pass the rest as standard input")
        with ExitStack() as ours, ExitStack() as theirs:
            self._control, control = socket.socketpair(type=socket.SOCK_SEQPACKET)
            ours.enter_context(self._control).setblocking(False)
            given = [theirs.enter_context(control).fileno()]

            def split(own: int, other: int) -> Pipe:
                theirs.callback(os.close, other)
                given.append(other)
                pipe = Pipe(own)
                ours.enter_context(pipe.file)
                return pipe

            self.stdin, self.stdout, self.stderr = split(*reversed(_pipe())), split(*_pipe()), split(*_pipe())
            self._control.send(packet)
            socket.send_fds(channel, [b"\n"], given)
            ours.pop_all()

    async def follow(self) -> None:
        """Read the supervisor's messages, until the command has ended."""
        try:
            packet, terminal = await self._receive()
            if packet == STARTED:
                self._on_started(terminal)
                packet, _ = await self._receive()
            if packet:
                self.outcome = Exit(*json.loads(packet))
        finally:
            self._control.close()
            self.stdout.finish()
            self.stderr.finish()
            self.has_answered.set()
            self.has_ended.set()
            self._close_if_unused()

    def _on_started(self, terminal: list[int]) -> None:
        if terminal:
            self.stdin.file.close()
            self.stdout.file.close()
            self.stdin = self.stdout = Pipe(terminal[0])
        self.is_started, self.has_terminal = True, bool(terminal)
        self.has_answered.set()

    async def _receive(self) -> tuple[bytes, list[int]]:
        """A packet and its descriptors. It is empty if the supervisor has ended."""
        while True:
            # A reset only says that it has left a signal unread. Its last packets follow.
            with suppress(BlockingIOError, ConnectionResetError):
                packet, descriptors, _, _ = socket.recv_fds(self._control, PACKET_BYTES_MAX, 1)
                for descriptor in descriptors:
                    os.set_inheritable(descriptor, False)
                return packet, descriptors
            await _readable(self._control.fileno(), asyncio.Event())

    def send_signal(self, number: int) -> None:
        """One of those in reaper.py."""
        if not self.has_ended.is_set():
            with suppress(ConnectionError, BlockingIOError):  # it is ending, or has hundreds of them pending
                self._control.send(b"%d" % number)

    def end_input(self) -> None:
        self.stdin.file.close()
        self.send_signal(END_OF_INPUT)

    def resize(self, rows: int, columns: int) -> None:
        if self.has_terminal:
            termios.tcsetwinsize(self.stdin.file, (rows, columns))

    def kill_for(self, why: str) -> None:
        if not self.has_ended.is_set():
            self.end_reason = self.end_reason or why
            self._control.shutdown(socket.SHUT_WR)

    async def end(self, why: str, *, grace_s: float = 0.0) -> None:
        """Kill it, after SIGTERM if it gets some time."""
        if grace_s and not self.has_ended.is_set():
            self.end_reason = self.end_reason or why
            self.send_signal(signal.SIGTERM)
            await is_set_within(self.has_ended, grace_s)
        self.kill_for(why)
        await is_set_within(self.has_ended, KILLED_S)

    def close(self) -> None:
        """Its pipes stay open until it is dead, so that none of its processes sees them end."""
        self.kill_for("its caller has left")
        self._is_closed = True
        self._close_if_unused()

    def _close_if_unused(self) -> None:
        if self._is_closed and self.has_ended.is_set():
            for pipe in (self.stdin, self.stdout, self.stderr):
                pipe.file.close()


def _pipe() -> tuple[int, int]:
    readable, writable = os.pipe()
    os.fchmod(readable, 0o666)  # programs open /dev/stdin and /dev/stdout, as any user
    return readable, writable


class ContainerCommands:
    """The commands of one container. `disk_bytes`: its limit."""

    def __init__(self, usage: UsageFile, disk_bytes: int) -> None:
        self._usage, self._disk_bytes = usage, disk_bytes
        self._channel, self.supervisor_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._channel.setblocking(False)
        self.mask = Mask()  # of its secrets
        self._running: set[Command] = set()
        self._ended_s = 0.0
        self._measured_s = deque([0.0], maxlen=2)  # by `on_measured`
        self._excused_bytes = self._excused_cache_bytes = 0
        self._may_start = asyncio.Lock()
        self._is_stopping = False
        self._tasks = Tasks()

    @property
    def are_running(self) -> bool:
        return bool(self._running)

    @property
    def last_s(self) -> float:
        """When one has last run, by the loop's clock; 0: never."""
        return asyncio.get_running_loop().time() if self._running else self._ended_s

    def charged_usage(self) -> Usage:
        """The container's usage, less the files that commands have left above its limits."""
        usage = self._usage.read()
        return usage._replace(
            stored_bytes=max(0, usage.stored_bytes - self._excused_bytes),
            cache_excess_bytes=usage.cache_excess_bytes - self._excused_cache_bytes,
        )

    def on_measured(self, other_bytes: int) -> None:
        """As `Sandbox.on_measured`. A measurement may miss what is written during it, so only the
        second one after a command surely has that command's files."""
        before = self._usage.read()
        self._usage.write_other_bytes(other_bytes)
        if not self._running and self._ended_s > self._measured_s[0]:
            self._excuse_growth(before, self._usage.read())
        self._measured_s.append(asyncio.get_running_loop().time())

    async def begin(self, run: Run) -> Command:
        """Raises IdunnoError if it has certainly not started."""
        async with self._may_start:
            if self._is_stopping:
                raise NotReady("its container is stopping: try again")
            if len(self._running) >= COMMANDS_MAX:
                raise Exhausted(f"its container runs {COMMANDS_MAX} commands, which is the limit: wait for one to end")
            try:
                command = Command(run, self._channel)
            except OSError as error:
                raise NotReady(f"its container cannot take a command: {reason(error)}; try again") from error
        self._running.add(command)
        self._tasks.begin(self._follow(command, self._usage.read()), "command in a container")
        return command

    @asynccontextmanager
    async def none_starting(self) -> AsyncIterator[None]:
        """The context in which new commands wait."""
        async with self._may_start:
            yield

    async def give_way(self, limit: str, since_s: float = math.inf) -> bool:
        """Kill them all, because the container is above a limit. Returns whether to measure again
        before it is killed too: a command is gone now, or has ended after `since_s`."""
        running = list(self._running)
        await asyncio.gather(*(one.end(f"its container has reached a limit: {limit}") for one in running))
        return all(one.has_ended.is_set() for one in running) if running else self._ended_s >= since_s

    async def stop(self, why: str) -> None:
        """End them before their container."""
        self._is_stopping = True
        await asyncio.gather(*(one.end(why, grace_s=TERMINATE_S) for one in self._running))

    async def close(self) -> None:
        """The container has ended."""
        self._is_stopping = True
        self.supervisor_end.close()
        self._channel.close()
        await self._tasks.end()

    async def _follow(self, command: Command, before: Usage) -> None:
        try:
            await command.follow()
        finally:
            self._running.discard(command)
            self._ended_s = asyncio.get_running_loop().time()
            self._excuse_growth(before, self._usage.read())

    def _excuse_growth(self, before: Usage, after: Usage) -> None:
        """Up to the disk limit, each for its layer and its caches."""
        excess = after.stored_bytes - self._disk_bytes * (100 - HEADROOM_PERCENT) // 100
        written = self._excused_bytes + max(0, after.stored_bytes - before.stored_bytes)
        self._excused_bytes = max(0, min(excess, written, self._disk_bytes))
        cached = self._excused_cache_bytes + after.cache_excess_bytes - before.cache_excess_bytes
        self._excused_cache_bytes = max(0, min(cached, self._disk_bytes))
