# The RPC interface that callers and handlers use.
#
# Rule 1: everything above `wire` is written against this file alone, and rpc.py carries it out. A
#         test may pass in a fake.
# Rule 2: every call has a deadline, which is sent along as the time that is left. A lost connection
#         fails its calls at once.
# Rule 3: bodies travel beside the MessagePack header, never in it. A frame has at most
#         BODY_BYTES_MAX of them.
from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec

from idunno.base.disk import Buffer
from idunno.base.ids import NodeId

if TYPE_CHECKING:
    from idunno.wire.stalls import StallTimeout

BODY_BYTES_MAX: Final = 512 * 1024
"""One frame's body. A heartbeat waits for at most one of these to pass: 4 ms on a gigabit link.
Each frame costs both ends about 150 us, whatever its size: with half of this a put took a tenth
more CPU time."""
HEADER_BYTES_MAX: Final = 1024 * 1024
"""One frame's MessagePack header: a batch of log entries, or a page of a listing."""
STREAM_CREDIT_BYTES: Final = 2 * 1024 * 1024
"""How much of one stream a sender may have in progress that the reader has not taken yet. It is 16
ms at 1 Gbit/s, and it bounds the memory."""


class Role(enum.Enum):
    """What a certificate was issued for."""

    rank: int
    """reader < user < admin < node"""

    NODE, ADMIN, USER, READER, ANYONE = "node", "admin", "user", "reader", "anyone"


for _rank, _role in enumerate((Role.ANYONE, Role.READER, Role.USER, Role.ADMIN, Role.NODE)):
    _role.rank = _rank


@dataclass(frozen=True, slots=True)
class Actor:
    """The one on whose behalf something is done. A node that acts for a user names the user; a node
    on its own is ("node id", NODE)."""

    name: str
    role: Role
    key: str = ""
    """The public id of the HTTP key with which the user acts, if any."""

    def may(self, access: Role) -> bool:
        """Whether this actor may call a method of that `access`: reader < user < admin < node."""
        return self.role.rank >= access.rank


class Peer(msgspec.Struct, frozen=True):
    """The other end of a connection, as the roster (or the Unix socket's credentials) identifies
    it."""

    actor: Actor
    node: NodeId | None = None  # set when the peer is a node
    local: bool = False  # connected through the node's own Unix socket
    gate: Callable[[Method[Any, Any], Any], None] | None = None  # sees each request, and raises to refuse it
    is_gateway: bool = False  # the node's gateway, which acts for a caller over HTTP


class Method[Q: msgspec.Struct, A: msgspec.Struct](msgspec.Struct, frozen=True):
    """A remote method: its name on the wire ("file.begin"), its message types, and the least role
    that may call it."""

    name: str
    request: type[Q]
    response: type[A]
    access: Role
    also_changes: bool = False
    """True if the method sometimes changes something although readers may call it."""
    provisional: bool = False
    """True if the method's effect counts for nothing until another call completes it."""
    known_by: str = ""
    """The request's field that identifies a repeated request. A second copy does nothing and gets
    the first response. "": there is no such field."""

    @property
    def changes(self) -> bool:
        """Whether a lost response leaves it open what has happened."""
        return self.also_changes or (self.access is not Role.READER and not self.provisional)

    def may_repeat(self, request: Q) -> bool:
        """Whether the request may be sent again if its response was lost."""
        return not self.changes or (self.known_by != "" and bool(getattr(request, self.known_by)))


class Empty(msgspec.Struct, frozen=True):
    """A message without content."""


class Item(msgspec.Struct, frozen=True):
    """One item of a stream: a small `note` (MessagePack or empty) and a body of at most
    BODY_BYTES_MAX. An item that is larger than the other side accepts arrives as several."""

    note: bytes = b""
    body: bytes | memoryview = b""


class Reply[A: msgspec.Struct](msgspec.Struct, frozen=True):
    """A response with a body. A handler without a body returns the response itself."""

    response: A
    body: Buffer = b""


class Call[Q: msgspec.Struct](Protocol):
    """One request, as its handler sees it."""

    @property
    def request(self) -> Q: ...
    @property
    def body(self) -> bytes | memoryview: ...
    @property
    def peer(self) -> Peer: ...
    @property
    def actor(self) -> Actor:
        """The one that asks: the peer itself, or the user that a forwarding node names."""
        ...

    def remaining_s(self) -> float:
        """The time left to the caller's deadline. After that the handler is cancelled."""
        ...

    async def receive(self) -> Item | None:
        """The next item of the caller's stream; None after its end. Taking an item gives its credit
        back."""
        ...

    async def send(self, body: Buffer = b"", note: bytes = b"") -> None:
        """Send an item of the response's stream. Waits while the reader has STREAM_CREDIT_BYTES to
        take."""
        ...

    def stall_timeout(self, limit_s: float) -> StallTimeout:
        """A timeout for waits on the caller that leaves out the time in a slow connection's
        queue."""
        ...


type Handler[Q: msgspec.Struct, A: msgspec.Struct] = Callable[[Call[Q]], Awaitable[A | Reply[A]]]
type Listener[Q: msgspec.Struct] = Callable[[Peer, Q], None]
"""Gets a notification in the same turn of the loop in which it arrives, so it must not block."""


class Stream[A: msgspec.Struct](Protocol):
    """A call with items both ways. Use it as `async with`. Leaving without `answer()` cancels the
    call at the other end."""

    async def send(self, body: Buffer = b"", note: bytes = b"") -> None: ...

    async def end(self) -> None:
        """Send no more items from this side."""
        ...

    async def receive(self) -> Item | None:
        """The next item from the other side; None after its end. Raises what the handler raised."""
        ...

    async def response(self) -> A:
        """The handler's response. Items that were not received yet are dropped. Raises what the
        handler raised."""
        ...

    def stall_timeout(self, limit_s: float) -> StallTimeout:
        """A timeout for waits on the handler that leaves out the time in a slow connection's queue.
        It may also enclose the opening of the stream."""
        ...

    async def __aenter__(self) -> Stream[A]: ...

    async def __aexit__(self, *about: object) -> None: ...


async def receive_all[A: msgspec.Struct](stream: Stream[A]) -> bytearray:
    """The bodies of all items, joined, once the call has ended. Raises what the handler raised."""
    content = bytearray()
    while (item := await stream.receive()) is not None:
        content += item.body
    await stream.response()
    return content


class Caller(Protocol):
    """A destination for requests: a node by its id (reconnecting as needed), or one connection."""

    async def call[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, body: Buffer = b"", actor: Actor | None = None
    ) -> A:
        """Send and wait. Raises what the handler raised, Unavailable (not sent), ConnectionLost,
        DeadlineExceeded."""
        ...

    async def call_with_body[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, body: Buffer = b"", actor: Actor | None = None
    ) -> tuple[A, bytes]: ...

    def open[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, actor: Actor | None = None
    ) -> Stream[A]: ...

    def notify[Q: msgspec.Struct](self, method: Method[Q, Empty], request: Q | msgspec.Raw, body: Buffer = b"") -> bool:
        """Send without a response, now or never. Returns False if there is no connection yet (one
        is begun) or it is full. A large one that is still on its way is not sent a second time.

        A request that goes to several nodes may be encoded once (codec.encode) and passed as
        Raw."""
        ...


# Its members hash as text, in C, because every sender to a node looks its lane up.
class Lane(enum.StrEnum):
    """Separate connections between two nodes, so that one kind of traffic never waits for
    another."""

    CONSENSUS, CALLS, BULK = "consensus", "calls", "bulk"


class Peers(Protocol):
    """Callers to the other nodes of the cluster, by id."""

    def to(self, node: NodeId, lane: Lane = Lane.CALLS) -> Caller: ...


class Registrar(Protocol):
    """Where a part registers its handlers (the node's RPC server)."""

    def register[Q: msgspec.Struct, A: msgspec.Struct](self, method: Method[Q, A], handler: Handler[Q, A]) -> None: ...


class Switchboard(Registrar, Protocol):
    """A registrar that also takes listeners."""

    def listen[Q: msgspec.Struct](self, method: Method[Q, Empty], listener: Listener[Q]) -> None:
        """For a method that is only notified, and often. It costs no task and no deadline, only a
        decoded message."""
        ...


def pack(value: Any) -> bytes:
    """A value as MessagePack, for a stream item's note."""
    return msgspec.msgpack.encode(value)


MARGIN_S: Final = 0.2
"""How much of the caller's time is kept back, so that an error about it still reaches the
caller."""


def left_s(call: Call[Any]) -> float:
    """The time that a handler may spend, in seconds."""
    return max(0.05, call.remaining_s() - MARGIN_S)


async def send_all(send: Callable[[Buffer], Awaitable[None]], data: Buffer) -> None:
    """Send `data` in as many items as it needs."""
    view = memoryview(data)
    for at in range(0, len(view), BODY_BYTES_MAX):
        await send(view[at : at + BODY_BYTES_MAX])
