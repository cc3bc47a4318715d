"""The client's side of one command. Threads read and write its files, so that a slow reader never
keeps the connection from being served."""

from __future__ import annotations

import asyncio
import io
import os
import select
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import BinaryIO, Final

from msgspec.structs import replace

from idunno.base.errors import ConnectionLost, DeadlineExceeded, IdunnoError, TooLarge, Unconfirmed
from idunno.base.tasks import abandon, outcome_of
from idunno.client.connection.base import Base
from idunno.features.exec import api
from idunno.features.exec.api import ExecRequest, ExecResult
from idunno.wire.calls import Item, Stream, pack
from idunno.wire.codec import DEADLINE_MS_MAX

COMMAND_S: Final = DEADLINE_MS_MAX / 1000
UNKNOWN: Final = "its outcome is unknown"
CHUNK_BYTES: Final = 256 * 1024
WAKE_S: Final = 1.0
"""The wait for a cancelled read. That of a file without a descriptor cannot be woken."""
CAPTURED_BYTES_MAX: Final = 64 * 1024**2


class ExecSession:
    """One command. An output without a file is captured."""

    def __init__(self, client: Base, stdin: BinaryIO, stdout: BinaryIO | None, stderr: BinaryIO | None) -> None:
        self._client, self._stdin = client, stdin
        self._stdout, self._stderr = _Output(stdout), _Output(stderr)
        self.on_waiting: Callable[[str], None] = lambda reason: None
        self.on_started: Callable[[], None] = lambda: None
        self._is_started = asyncio.Event()
        self._notes = asyncio.Queue[api.FromClient](maxsize=64)
        self._room, self._has_room = api.WINDOW_BYTES, asyncio.Event()

    def tell(self, note: api.Size | api.Interrupt) -> None:
        with suppress(asyncio.QueueFull):  # the connection is stuck
            self._notes.put_nowait(note)

    async def run(self, request: ExecRequest) -> ExecResult:
        """Raises IdunnoError, which is Unconfirmed after the start, and BrokenPipeError."""
        timeout_s = min(COMMAND_S, self._client._deadline(COMMAND_S).total_s)
        try:
            async with (
                asyncio.timeout(timeout_s),
                self._client.session.open(api.EXEC, request, timeout_s=timeout_s) as stream,
            ):
                result = await self._exchange(stream)
        except (DeadlineExceeded, TimeoutError) as error:  # the last one while a write is blocked
            raise DeadlineExceeded(f"the command was ended at the timeout of {timeout_s:g} s: {UNKNOWN}") from error
        except (IdunnoError, OSError) as error:
            # Other classes would say that nothing has happened, or invite a retry.
            may_have_run = self._is_started.is_set() or isinstance(error, ConnectionLost)
            if may_have_run and type(error) not in (Unconfirmed, BrokenPipeError):
                raise Unconfirmed(f"the command was cut off, and {UNKNOWN}: {error}") from error
            raise
        return replace(result, stdout=bytes(self._stdout.captured), stderr=bytes(self._stderr.captured))

    async def _exchange(self, stream: Stream[ExecResult]) -> ExecResult:
        receiving = asyncio.create_task(self._receive(stream))
        feeding, telling = asyncio.create_task(self._feed(stream)), asyncio.create_task(self._send_notes(stream))
        try:
            await asyncio.wait([receiving, feeding], return_when=asyncio.FIRST_COMPLETED)
            # A failed read must not look like the end of the input. `receiving` has other errors.
            if feeding.done() and not isinstance(feeding.exception(), Unconfirmed):
                feeding.result()
            return await receiving
        finally:
            await abandon(receiving, feeding, telling)

    async def _receive(self, stream: Stream[ExecResult]) -> ExecResult:
        while (item := await stream.receive()) is not None:
            await self._take(item)
        return await stream.response()

    async def _take(self, item: Item) -> None:
        match api.WORKER_NOTES.decode(item.note) if item.note else None:
            case None:
                await self._stdout.write(item.body)
            case api.Errors():
                await self._stderr.write(item.body)
            case api.Taken(size):
                self._room += size
                self._has_room.set()
            case api.Waiting(reason):
                self.on_waiting(reason)
            case api.Started():
                self.on_started()
                self._is_started.set()

    async def _send_notes(self, stream: Stream[ExecResult]) -> None:
        while True:
            await stream.send(note=pack(await self._notes.get()))

    async def _feed(self, stream: Stream[ExecResult]) -> None:
        await self._is_started.wait()
        woken, waker = os.pipe()
        try:
            while data := await _read(self._stdin, woken, waker):
                while self._room < len(data):
                    self._has_room.clear()
                    await self._has_room.wait()
                self._room -= len(data)
                await stream.send(data)
        finally:
            os.close(waker)
            os.close(woken)
        await stream.send(note=pack(api.EndOfInput()))


async def _read(file: BinaryIO, woken: int, waker: int) -> bytes:
    """The next bytes. When cancelled, it leaves no thread that would take the user's next line."""

    def read() -> bytes:
        if not _wait_until_readable(file, woken):
            return b""
        return file.read1(CHUNK_BYTES) if isinstance(file, io.BufferedIOBase) else file.read(CHUNK_BYTES)

    reading = _in_own_thread(read)
    try:
        return await outcome_of(reading)
    except asyncio.CancelledError:
        os.write(waker, b"\n")
        await asyncio.wait([reading], timeout=WAKE_S)
        await abandon(reading)
        raise


def _in_own_thread[T](work: Callable[[], T]) -> asyncio.Future[T]:
    """A file may block for days. It must neither fill the loop's pool, nor delay the exit."""
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(work())
        except Exception as error:  # noqa: BLE001 - its waiter gets it
            outcome.set_exception(error)

    threading.Thread(target=run, name="stream of a command", daemon=True).start()
    return asyncio.wrap_future(outcome)


def _wait_until_readable(file: BinaryIO, woken: int) -> bool:
    """False: `woken` has become readable instead."""
    try:
        descriptor = file.fileno()
    except OSError, AttributeError:  # it is in memory
        return True
    if os.uname().sysname == "Darwin":  # `poll` fails for the terminals of macOS
        return woken not in select.select([descriptor, woken], [], [])[0]
    events = select.poll()
    for one in (descriptor, woken):
        events.register(one, select.POLLIN)
    return woken not in dict(events.poll())


class _Output:
    """Where one output of the command goes."""

    def __init__(self, file: BinaryIO | None) -> None:
        self._file, self.captured = file, bytearray()

    async def write(self, data: bytes | memoryview) -> None:
        if self._file is not None:
            await _in_own_thread(partial(_write_all, self._file, memoryview(data)))
        elif len(self.captured) + len(data) > CAPTURED_BYTES_MAX:
            raise TooLarge(
                f"it printed more than {CAPTURED_BYTES_MAX >> 20} MiB: "
                "leave out --json, or in Python pass a file as `stdout` or `stderr`"
            )
        else:
            self.captured += data


def _write_all(file: BinaryIO, data: memoryview) -> None:
    while data:
        size: int | None = file.write(data)
        if size is None:  # another program has made it non-blocking
            select.select([], [file], [])
        data = data[size or 0 :]
    file.flush()
