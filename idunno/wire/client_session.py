# The calling side of a connection.
#
# Rule 1: every call has a deadline and ends by then. When the connection is lost, all its calls end
#         at once.
# Rule 2: Unavailable is raised only if certainly nothing was sent. Later failures are
#         ConnectionLost or DeadlineExceeded.
# Rule 3: a call is cancelled at the other end when its caller does not wait any more.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import (
    ConnectionLost,
    DeadlineExceeded,
    DecodeError,
    Exhausted,
    IdunnoError,
    Incompatible,
    InvalidArgument,
    Unavailable,
    Unconfirmed,
)
from idunno.base.version import OLDEST_PEER
from idunno.wire.calls import Actor, Empty, Item, Method, Stream
from idunno.wire.codec import DEADLINE_MS_MAX, Greeting, decode, decode_error, encode, encode_greeting, encode_request
from idunno.wire.connection import Link
from idunno.wire.deadlines import Deadlines
from idunno.wire.frames import Frame, Kind
from idunno.wire.stalls import StallTimeout, Traffic
from idunno.wire.streams import Inbox, Outbox, cost, framed

CALLS_MAX: Final = 1024
"""Calls in progress on one connection. The serving side has the same bound."""
NOTIFY_BYTES_MAX: Final = 4 * 1024 * 1024
"""Notifications are refused while this much is unsent. That is 32 ms at 1 Gbit/s; after that they
would be stale anyway."""
TRACKED_BYTES: Final = 128 * 1024
"""A notification of this size is not sent again while it is still on its way. A leader repeats the
pieces of a snapshot after a second, which would fill a slow link with copies."""
NAME_MAX: Final = 80  # characters of the other side's name that messages show
_REQUESTS: Final = 2**32

Connect = Callable[[float], Awaitable[tuple["Connection", float]]]
"""Gets a timeout. Returns a connection, and what is left of the time."""


class _Pending:
    """A call in progress, as the connection sees it."""

    __slots__ = ("deadline", "number", "what")
    is_stream = False

    def __init__(self, what: str, deadline: float) -> None:
        self.what, self.deadline = what, deadline  # the method's name; a loop time
        self.number = 0

    def answered(self, frame: Frame) -> None:
        raise NotImplementedError

    def failed(self, error: IdunnoError) -> None:
        raise NotImplementedError


class _Unary(_Pending):
    """A call that waits only for its response. Items that the handler sends are dropped."""

    __slots__ = ("future",)

    def __init__(self, what: str, deadline: float, future: asyncio.Future[Frame]) -> None:
        super().__init__(what, deadline)
        self.future = future

    def answered(self, frame: Frame) -> None:
        if not self.future.done():
            self.future.set_result(frame)

    def failed(self, error: IdunnoError) -> None:
        if not self.future.done():
            self.future.set_exception(error)


class Connection:
    """calls.Caller over one connection. `rpc.connect_tcp` and `rpc.connect_unix` make them."""

    def __init__(self, label: str, *, admit: Callable[[asyncio.BaseTransport], None] | None = None) -> None:
        self.label = label  # names the other end in messages
        self.name = ""  # of the node at the other end, from its greeting
        self.closed = False
        self.fingerprint: bytes | None = None  # SHA-256 of the other side's certificate
        self.on_lost: list[Callable[[], None]] = []  # called once, however the connection ends
        self.on_stall: Callable[[], None] = lambda: None  # called when a stream's stall timeout expires
        self.loop = asyncio.get_running_loop()
        self._admit = admit  # raises IdunnoError if the other end is the wrong one
        self._link: Link | None = None
        self._pending: dict[int, _Pending] = {}
        self._deadlines = Deadlines(self._pending, self._expire)
        self._last = 0  # the newest request number
        self._ready = asyncio.Event()  # set when it is greeted or closed
        self._why: IdunnoError | None = None  # why it was closed

    # -- calls.Caller ------------------------------------------------------------------------------

    async def call[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, body: Buffer = b"", actor: Actor | None = None
    ) -> A:
        frame = await self._exchange(method, request, timeout_s, body, actor)
        return self.read_response(method, frame)

    async def call_with_body[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, body: Buffer = b"", actor: Actor | None = None
    ) -> tuple[A, bytes]:
        frame = await self._exchange(method, request, timeout_s, body, actor)
        return self.read_response(method, frame), bytes(frame.body)

    def open[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, actor: Actor | None = None
    ) -> Stream[A]:
        return ClientStream(self._connected, method, request, timeout_s, actor)

    def notify[Q: msgspec.Struct](self, method: Method[Q, Empty], request: Q | msgspec.Raw, body: Buffer = b"") -> bool:
        link = self._link
        if link is None or self.closed or link.buffered() > NOTIFY_BYTES_MAX:
            return False
        header = encode_request(method.name, 0, request)
        if len(header) < TRACKED_BYTES or body or link.traffic is None:
            link.send(Kind.NOTIFY, self._next_number(), header, framed(method.name, header, body))
        elif not link.traffic.is_under_way(hash(header)):
            link.send(Kind.NOTIFY, self._next_number(), header, framed(method.name, header, body))
            link.traffic.track(hash(header))
        return True

    async def close(self) -> None:
        """Close. Calls in progress raise ConnectionLost. Returns when everything sent has left,
        within 2 s."""
        if self._link is not None:
            self._link.close()
            await self._link.gone()

    async def __aenter__(self) -> Connection:
        return self

    async def __aexit__(self, *about: object) -> None:
        await self.close()

    async def ready(self) -> None:
        """Wait until the other side has admitted us. Raises the reason if it did not."""
        await self._ready.wait()
        if self.closed:
            if isinstance(self._why, ConnectionLost):
                # No call was sent yet. TLS gives no reason when the other side does not accept our
                # certificate's CA.
                raise Unavailable(
                    f"{self.label} closed the connection before the login was done: it is "
                    "stopping, or belongs to another cluster"
                )
            raise self._why or Unavailable(f"{self.label}: the connection is closed")

    # -- connection.Session ------------------------------------------------------------------------

    def opened(self, link: Link, transport: asyncio.BaseTransport | None) -> None:
        self._link = link
        try:
            if self._admit is not None and transport is not None:
                self._admit(transport)
        except IdunnoError as error:
            self._why = error
            link.close()
            return
        link.send(Kind.NOTIFY, 0, encode_greeting())

    def received(self, frame: Frame) -> None:
        kind, number = frame.kind, frame.request
        if kind is Kind.RESPONSE or (kind is Kind.ERROR and number):
            # This comes first, because `lost` ends what is pending.
            error = decode_error(frame.header) if kind is Kind.ERROR else None
            pending = self._pending.pop(number, None)
            if pending is None:
                return  # it was cancelled here while the response was in flight
            if error is None:
                pending.answered(frame)
            else:
                pending.failed(error)
        elif kind is Kind.ITEM or kind is Kind.END or kind is Kind.CREDIT:
            self._stream_frame(frame)
        elif kind is Kind.ERROR:
            self._why = decode_error(frame.header)  # the other side then closes
        elif kind is Kind.NOTIFY and number == 0:
            self._greeting(decode(frame.header, Greeting))
        else:
            raise DecodeError(f"{kind.name} frame from the serving side")

    def lost(self, error: IdunnoError) -> None:
        self.closed = True
        self._why = self._why or error
        self._deadlines.stop()
        pending = list(self._pending.values())
        self._pending.clear()
        for call in pending:
            call.failed(ConnectionLost(f"{self.label}: {self._why}"))
        self._ready.set()
        for callback in self.on_lost:
            callback()

    # -- for the calls themselves ------------------------------------------------------------------

    @property
    def traffic(self) -> Traffic | None:
        return None if self._link is None else self._link.traffic

    async def begin(self, pending: _Pending, request: msgspec.Struct, body: Buffer, actor: Actor | None) -> None:
        """Send a REQUEST as soon as the link takes it. `pending` is told how the call ends.

        Raises Unavailable if it could not be sent by its deadline, Exhausted, and InvalidArgument.
        """
        link, what = self._link, pending.what
        # A stream's items wait for their turns, so its request need not.
        if not pending.is_stream or (link is not None and link.buffered() > NOTIFY_BYTES_MAX):
            await self.until_writable(pending)
        if link is None or self.closed:
            raise Unavailable(f"{self.label}: the connection is closed: {self._why or 'it was never opened'}")
        if len(self._pending) >= CALLS_MAX:
            raise Exhausted(f"{what}: {CALLS_MAX} calls are in flight to {self.label}; let some of them end first")
        left_ms = int((pending.deadline - self.loop.time()) * 1000)
        if left_ms <= 0:
            raise Unavailable(f"{what} was not sent to {self.label}: there was no time left")
        on_behalf = None if actor is None else (actor.name, actor.role)
        try:
            header = encode_request(
                what, min(left_ms, DEADLINE_MS_MAX), request, pending.is_stream, on_behalf, actor.key if actor else ""
            )
        except (ValueError, OverflowError) as error:
            # Text that is not Unicode, a number of more than 64 bits.
            raise InvalidArgument(f"{what} cannot be sent: {error}") from None
        content = framed(what, header, body)
        pending.number = number = self._next_number()
        self._pending[number] = pending
        self._deadlines.added(pending.deadline)
        link.send(Kind.REQUEST, number, header, content)

    def read_response[Q: msgspec.Struct, A: msgspec.Struct](self, method: Method[Q, A], frame: Frame) -> A:
        """Raises Unconfirmed for a response that cannot be read, because the request was carried
        out all the same."""
        try:
            return decode(frame.header, method.response)
        except DecodeError as error:
            raise Unconfirmed(f"{method.name}: the response of {self.label} cannot be read: {error}") from None

    def abandon(self, pending: _Pending) -> None:
        """The caller does not wait for this call any more: cancel it at the other end, unless it
        has ended."""
        if self._pending.pop(pending.number, None) is not None and self._link is not None:
            self._link.send(Kind.CANCEL, pending.number)

    def send(self, pending: _Pending, kind: Kind, header: bytes = b"", body: bytes | memoryview = b"") -> None:
        """Send a frame of a call, unless the call has ended."""
        if pending.number in self._pending and self._link is not None:
            self._link.send(kind, pending.number, header, body)

    async def until_writable(self, pending: _Pending) -> None:
        """Wait until the link takes more. Raises Unavailable at the call's deadline, or when the
        connection is lost."""
        link = self._link
        if link is None or not link.paused or self.closed:
            return
        try:
            async with asyncio.timeout_at(pending.deadline):
                await link.writable()
        except (TimeoutError, ConnectionLost) as error:
            why = (
                "it does not read, so this could not be sent in time"
                if isinstance(error, TimeoutError)
                else str(self._why or error)
            )
            raise Unavailable(f"{pending.what} was not sent: {self.label}: {why}") from None

    # ----------------------------------------------------------------------------------------------

    async def _exchange[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, timeout_s: float, body: Buffer, actor: Actor | None
    ) -> Frame:
        pending = _Unary(method.name, self.loop.time() + timeout_s, self.loop.create_future())
        await self.begin(pending, request, body, actor)
        try:
            return await pending.future
        finally:
            self.abandon(pending)

    async def _connected(self, timeout_s: float) -> tuple[Connection, float]:
        return self, timeout_s

    def _expire(self, pending: _Pending) -> None:
        self.abandon(pending)
        pending.failed(DeadlineExceeded(f"{pending.what}: timed out waiting for {self.label}"))

    def _next_number(self) -> int:
        number = (self._last + 1) % _REQUESTS
        while number == 0 or number in self._pending:
            number = (number + 1) % _REQUESTS
        self._last = number
        return number

    def _greeting(self, greeting: Greeting) -> None:
        if greeting.name and not self.name:
            self.name = greeting.name
            self.label = f"{greeting.name[:NAME_MAX]} at {self.label}"
        if greeting.is_too_old and self._link is not None:
            self._why = Incompatible(
                f"node {self.label} runs a release before {OLDEST_PEER}: upgrade all nodes to {OLDEST_PEER} first, "
                "or stop them all before you start them with this release (a local cluster: `idunno down`, then "
                "`idunno up`); see `idunno docs upgrade`"
            )
            self._link.close()
        self._ready.set()

    def _stream_frame(self, frame: Frame) -> None:
        pending = self._pending.get(frame.request)
        if isinstance(pending, ClientStream):
            pending.heard(frame)
        elif pending is not None and frame.kind is Kind.ITEM:
            self.send(pending, Kind.CREDIT, encode(cost(frame.header, frame.body)))


class ClientStream[A: msgspec.Struct](_Pending):
    """calls.Stream over a connection. `async with` connects, and starts its timeout."""

    is_stream = True
    _connection: Connection

    def __init__[Q: msgspec.Struct](
        self, connect: Connect, method: Method[Q, A], request: Q, timeout_s: float, actor: Actor | None
    ) -> None:
        super().__init__(method.name, 0.0)  # the deadline is set when the stream is entered
        self._connect, self._method, self._request = connect, method, request
        self._timeout_s, self._actor = timeout_s, actor
        self._inbox = Inbox(lambda size: self._connection.send(self, Kind.CREDIT, encode(size)))
        self._outbox = Outbox()
        self._is_connected = self._ended = False
        self._respond: Frame | None = None
        self._error: IdunnoError | None = None
        self._over = asyncio.Event()  # set when the response or an error is there

    async def __aenter__(self) -> Stream[A]:
        assert not self.deadline, "a stream is entered once"
        self._connection, left_s = await self._connect(self._timeout_s)
        self._is_connected = True
        self.deadline = self._connection.loop.time() + left_s
        await self._connection.begin(self, self._request, b"", self._actor)
        return self

    async def __aexit__(self, *about: object) -> None:
        self._connection.abandon(self)
        self._outbox.close(None)
        self._inbox.end()

    async def send(self, body: Buffer = b"", note: bytes = b"") -> None:
        """Send an item, after waiting for credit. Raises what the handler raised. After the handler
        has responded, items are dropped."""
        content = framed(self.what, note, body)
        assert not self._ended, "item after end()"
        if not await self._outbox.reserve(cost(note, content)):
            return
        try:
            await self._connection.until_writable(self)
        except Unavailable as error:  # the request itself was sent long ago
            raise self._error or DeadlineExceeded(str(error)) from None
        if not self._ended:  # another task may have ended the stream meanwhile
            self._connection.send(self, Kind.ITEM, note, content)

    async def end(self) -> None:
        if not self._ended:
            self._ended = True
            self._connection.send(self, Kind.END)

    async def receive(self) -> Item | None:
        return await self._inbox.receive()

    async def response(self) -> A:
        self._inbox.drop()
        assert self.deadline, "response() outside `async with`"
        await self._over.wait()
        if self._error is not None:
            raise self._error
        assert self._respond is not None
        return self._connection.read_response(self._method, self._respond)

    def stall_timeout(self, limit_s: float) -> StallTimeout:
        return StallTimeout(limit_s, self._traffic, self._stalled)

    def _traffic(self) -> Traffic | None:
        return self._connection.traffic if self._is_connected else None

    def _stalled(self) -> None:
        if self._is_connected:
            self._connection.on_stall()

    # -- what the connection calls -----------------------------------------------------------------

    def heard(self, frame: Frame) -> None:
        """An ITEM, END or CREDIT from the other side. Raises DecodeError."""
        if frame.kind is Kind.ITEM:
            self._inbox.put(frame.header, frame.body)
        elif frame.kind is Kind.END:
            self._inbox.end()
        else:
            self._outbox.grant(decode(frame.header, int))

    def answered(self, frame: Frame) -> None:
        self._respond = frame
        self._inbox.end()
        self._finish(None)

    def failed(self, error: IdunnoError) -> None:
        self._error = error
        self._inbox.fail(error)
        self._finish(error)

    def _finish(self, error: IdunnoError | None) -> None:
        self._outbox.close(error)
        self._over.set()
