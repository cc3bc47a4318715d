# Sends requests to the servers. An event loop in another thread does the waiting.
#
# Rule 1: a request goes to the next server if this one is at fault and no event has arrived. After
#         a timeout it does not, because the server may still be computing it.
# Rule 2: a stream is read only as fast as its handler takes the events.
# Rule 3: requests of jobs take turns, and each open live request takes a place from them.
from __future__ import annotations

import asyncio
import ssl
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Sequence
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

from idunno.models.kinds.upstream import Upstream, read_address
from idunno.models.openai import WAIT, ApiError, Call, Wait
from idunno.runtimes.common.repairs import is_refusal
from idunno.runtimes.upstream.balance import Balance
from idunno.runtimes.upstream.connections import Broken, Connection, Connections, Silent
from idunno.runtimes.upstream.responses import BROKEN, Events, Reader, is_last_chunk

RESPONSE_BYTES_MAX: Final = 128 * 1024 * 1024
"""2,048 vectors of 2,048 numbers have 90 MB."""
ERROR_BYTES_MAX: Final = 64 * 1024
EVENTS_MAX: Final = 64
"""How many events of a stream wait for its handler."""
TAIL_S: Final = 0.02
"""How long the end of the body may follow [DONE], if the connection is to be reused."""
EXIT_S: Final = 1.0
"""After a fatal error, vLLM answers its open requests with 500, and closes its port soon after."""
EVENT_STREAM: Final = "text/event-stream"

T = TypeVar("T")
Body: TypeAlias = dict[str, Any] | str | None
Emit: TypeAlias = Callable[[dict[str, Any]], Awaitable[None]]


class Request(NamedTuple):
    path: str
    body: bytes = b""
    content_type: str = "application/json"
    streams: bool = False
    is_text: bool = False
    """The response is not JSON."""
    conversation: bytes = b""
    """The hash of its first turn."""


class Relay:
    """The client of a model's servers. `loop` runs in another thread."""

    def __init__(
        self, upstream: Upstream, key: str, loop: asyncio.AbstractEventLoop, tls: ssl.SSLContext | None = None
    ) -> None:
        addresses = list(map(read_address, upstream.addresses))
        self._servers = [Connections(one, key, tls, upstream.timeout) for one in addresses]
        self._reader, self._balance = Reader(key, addresses), Balance(len(addresses))
        self._batch_requests, self._open = upstream.batch_requests, {True: 0, False: 0}  # by `is_live`
        self._queue, self._ended = asyncio.Lock(), asyncio.Event()
        self._loop = loop
        self.on_broken: Callable[[], Awaitable[None]] | None = None
        """Awaited before a broken connection or a 500 fails a request. It may end this process."""

    def name(self, server: int) -> str:
        return f"server {server + 1} of {len(self._servers)}" if len(self._servers) > 1 else "the server"

    def send(self, request: Request, call: Call) -> Generator[dict[str, Any] | Wait, None, Body]:
        """Yields the events of a stream, or returns the body. Raises ApiError."""
        events, room = deque[dict[str, Any]](), asyncio.Event()

        async def emit(event: dict[str, Any]) -> None:
            events.append(event)
            call.wake()
            if len(events) >= EVENTS_MAX:
                room.clear()
                await room.wait()

        result = self._start(self._send(request, emit, is_live=call.is_live))
        result.add_done_callback(lambda _: call.wake())
        try:
            while not result.done() or events:
                if len(events) == EVENTS_MAX // 2:  # not for each event, since it wakes the loop
                    self._loop.call_soon_threadsafe(room.set)
                yield events.popleft() if events else WAIT
            return result.result()
        finally:
            result.cancel()

    def wait_for(self, requests: Sequence[Request], timeout_s: float) -> list[Body]:
        """The responses to requests that are no streams. Raises ApiError."""
        result = self._start(self._send_all(requests))
        try:
            return result.result(timeout_s)
        except TimeoutError:
            result.cancel()
            raise ApiError("the servers did not respond in time", 504, code="upstream_timeout") from None

    def ask_all(self, request: Request, timeout_s: float) -> list[Body | ApiError]:
        """Wait for each server's response to a request that is no stream."""

        async def ask(server: int) -> Body | ApiError:
            try:
                async with asyncio.timeout(timeout_s):
                    return await self._exchange(server, request, _ignore)
            except TimeoutError:
                return ApiError(f"{self.name(server)} did not respond within {timeout_s:g} s", 504)
            except ApiError as error:
                return error

        return [one.result() for one in [self._start(ask(server)) for server in range(len(self._servers))]]

    # -- in the loop's thread ----------------------------------------------------------------------

    def _start(self, work: Coroutine[None, None, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    @asynccontextmanager
    async def _turn(self, *, is_live: bool) -> AsyncIterator[None]:
        if not is_live:
            async with self._queue:
                while self._open[False] >= max(1, self._batch_requests * self._balance.working() - self._open[True]):
                    self._ended.clear()
                    await self._ended.wait()
        self._open[is_live] += 1
        try:
            yield
        finally:
            self._open[is_live] -= 1
            self._ended.set()

    async def _send_all(self, requests: Sequence[Request]) -> list[Body]:
        room = asyncio.Semaphore(self._batch_requests * len(self._servers))

        async def send(request: Request) -> Body:
            async with room:
                return await self._send(request, _ignore, is_live=True)

        tasks = [asyncio.create_task(send(request)) for request in requests]
        try:
            return await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    async def _send(self, request: Request, emit: Emit, *, is_live: bool) -> Body:
        has_begun = False

        async def on_event(event: dict[str, Any]) -> None:
            nonlocal has_begun
            has_begun = True
            await emit(event)

        async with self._turn(is_live=is_live):
            untried, errors = set(range(len(self._servers))), list[ApiError]()
            while untried:
                untried.remove(server := self._balance.begin(untried, time.monotonic(), request.conversation))
                try:
                    return await self._exchange(server, request, on_event)
                except ApiError as error:
                    is_at_fault = error.http_status >= 500 or error.http_status in (404, 429)  # 404: it lacks the model
                    if is_refusal(error) or not is_at_fault:
                        raise
                    self._balance.on_failure(server, time.monotonic())
                    if has_begun or error.api_code == "upstream_timeout":
                        raise
                    errors.append(error)
                finally:
                    self._balance.end(server)
        # What a server says about the request is more useful than that another is down.
        raise min(errors, key=lambda one: one.http_status == 502)

    async def _exchange(self, server: int, request: Request, emit: Emit) -> Body:
        """Raises ApiError."""
        name = self.name(server)
        try:
            async with self._servers[server].request(request.path, request.body, request.content_type) as response:
                if response.status != 200:
                    raise self._reader.error(name, response.status, await _error_body(response))
                self._balance.on_response(server)
                if request.streams and response.content_type == EVENT_STREAM:
                    await self._stream(name, response, emit)
                    return None
                content = await _body(response, RESPONSE_BYTES_MAX)
            if request.is_text and not request.streams:
                return self._reader.text(content)
            if (body := self._reader.json(content)).get("error"):
                raise self._reader.error(name, 200, content)
            if request.streams:
                raise Broken("does not stream its response")
            return body
        except ApiError as error:
            if self.on_broken is not None and error.http_status == 500 and not is_refusal(error):
                await asyncio.sleep(EXIT_S)
                await self.on_broken()
            raise
        except Silent as error:
            raise ApiError(f"{name} {error}", 504, code="upstream_timeout") from None
        except Broken as error:
            if self.on_broken is not None:
                await self.on_broken()
            raise ApiError(f"{name} {error}", 502, code=BROKEN) from None

    async def _stream(self, name: str, response: Connection, emit: Emit) -> None:
        events, part = Events(), b"."
        event: dict[str, Any] = {}
        while part:
            part = await response.read()
            for data, is_error in events.feed(part or b"\n\n"):
                if data == b"[DONE]":
                    with suppress(TimeoutError, Broken):  # the connection is closed then
                        async with asyncio.timeout(TAIL_S):
                            await _body(response, ERROR_BYTES_MAX)
                    return
                if is_error or (event := self._reader.json(data)).get("error") or event.get("object") == "error":
                    raise self._reader.error(name, 200, data)
                await emit(event)
        if not is_last_chunk(event):
            raise Broken("ended its stream without [DONE]")


async def _ignore(event: dict[str, Any]) -> None:
    """For a request that is no stream."""


async def _body(response: Connection, bytes_max: int) -> bytes:
    content = bytearray()
    while part := await response.read():
        content += part
        if len(content) > bytes_max:
            raise Broken(f"sent a response of more than {bytes_max >> 20} MiB")
    return bytes(content)


async def _error_body(response: Connection) -> bytes:
    """The status says enough if the body cannot be read."""
    with suppress(Broken):
        return await _body(response, ERROR_BYTES_MAX)
    return b""
