# A link between the gateways of two nodes, and what they say over it
# (docs/internals/decisions/0017-gateways-talk-to-each-other.md).
#
# Rule 1: the guest asks, the host answers. A gateway that needs both has two links.
# Rule 2: a link has two connections. What is large takes the second one, and holds up nothing else.
# Rule 3: a link ends as a whole, with either connection. Nothing is said about what was under way.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Final, Protocol, TypeAlias, cast

import msgspec

from idunno.base.errors import DecodeError
from idunno.gateway.control.messages import Predict, Predicted, encode
from idunno.gateway.inference.core.request import ANSWER_BYTES_MAX
from idunno.ipc.packets import INLINE_BYTES, Bytes
from idunno.wire.frames import FrameDecoder, Kind, frame_head

log = logging.getLogger("idunno.gateway")

STRANGER_BYTES_MAX: Final = 256
"""Of a message from somebody who has shown no ticket yet."""
HEAD_BYTES_MAX: Final = 4 * 1024 * 1024
"""An answer may refuse each of its requests with a text."""
DATA_BYTES_MAX: Final = 2 * ANSWER_BYTES_MAX


class Ticket(msgspec.Struct, frozen=True, tag="ticket"):
    """The guest's first message on each connection."""

    ticket: bytes
    is_large: bool


class Holds(msgspec.Struct, frozen=True, tag="holds"):
    """The host's first message, and again after each change."""

    processes: list[tuple[str, int, int, int]]
    """Model, version, how many processes it has, and in how many a question is stuck."""


class Ping(msgspec.Struct, frozen=True, tag="ping"):
    """The host answers with the same."""


Message: TypeAlias = Ticket | Holds | Ping | Predict | Predicted
_DECODER: Final[msgspec.msgpack.Decoder[Message]] = msgspec.msgpack.Decoder(Message)


class Listener(Protocol):
    def heard(self, end: End, message: Message, data: bytes | memoryview) -> None: ...
    def lost(self, end: End) -> None: ...


class End(asyncio.BufferedProtocol):
    """Of one connection."""

    def __init__(self, listener: Listener) -> None:
        self.listener = listener
        self._frames = FrameDecoder(STRANGER_BYTES_MAX, 0)
        self._transport: asyncio.Transport | None = None

    def trust(self) -> None:
        """The other side is a gateway of this cluster."""
        self._frames.header_bytes_max, self._frames.body_bytes_max = HEAD_BYTES_MAX, DATA_BYTES_MAX

    def send(self, message: Message, data: Sequence[Bytes] = ()) -> None:
        """Who calls this bounds what waits to be sent: a guest has few questions under way."""
        if self._transport is not None and not self._transport.is_closing():
            head = encode(message)
            self._transport.write(b"".join([frame_head(Kind.NOTIFY, 0, len(head), sum(map(len, data))), head, *data]))

    def close(self) -> None:
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.abort()

    # -- the transport's calls ---------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self._frames.drop()
        self.listener.lost(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._frames.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        self._frames.received(nbytes)
        try:
            while self._transport is not None and (frame := self._frames.next()) is not None:
                self.listener.heard(self, _decoded(frame.header), frame.body)
        except DecodeError as error:
            log.info("message between gateways cannot be read", extra={"error": str(error)})
            self.close()


class Link:
    """Both connections."""

    def __init__(self, small: End, large: End) -> None:
        self._small, self._large = small, large

    def send(self, message: Message, data: Sequence[Bytes] = ()) -> None:
        (self._large if sum(map(len, data)) > INLINE_BYTES else self._small).send(message, data)

    def close(self) -> None:
        self._small.close()
        self._large.close()


def _decoded(head: bytes) -> Message:
    try:
        return _DECODER.decode(head)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"{len(head)} bytes are no message of another gateway: {error}") from error
