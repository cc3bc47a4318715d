# A link between the gateways of two nodes, and its messages
# (docs/internals/decisions/0017-routing.md).
#
# Rule 1: the connecting peer sends batches, and the other responds. Two directions need two links.
# Rule 2: a link has two connections. Large messages take the second, and delay nothing else.
# Rule 3: a link ends when either connection does. Batches in flight get no response.
# Rule 4: all frames of tunnels take the second connection, so that they stay in order.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Final, Protocol, cast

import msgspec

from idunno.base.errors import DecodeError
from idunno.base.sockets.delivery import Delivery
from idunno.base.structs import message_decoder
from idunno.gateway.control.messages import Predict, Predicted, encode
from idunno.gateway.inference.core.request import RESPONSE_BYTES_MAX
from idunno.ipc.inference import TunnelFrame
from idunno.ipc.packets import INLINE_BYTES, Bytes
from idunno.wire.frames import FrameDecoder, Kind, frame_head

log = logging.getLogger("idunno.gateway")

UNAUTHENTICATED_BYTES_MAX: Final = 256
"""The size limit of a message from a peer that has not presented a ticket."""
HEAD_BYTES_MAX: Final = 4 * 1024 * 1024
"""A response may have an error text for each of its requests."""
DATA_BYTES_MAX: Final = 2 * RESPONSE_BYTES_MAX
STALLED_S: Final = 2.0
"""A stopping gateway does not wait for a peer that has taken nothing for so long."""


class Ticket(msgspec.Struct, frozen=True, tag="ticket"):
    """The connecting peer's first message on each connection."""

    ticket: bytes
    is_large: bool


class ProcessList(msgspec.Struct, frozen=True, tag="holds"):
    """The accepting peer's first message, and again after each change."""

    processes: list[tuple[str, int, int, int]]
    """Model, version, how many processes it has, and in how many a batch is stuck."""
    weighs_offers: bool = False  # a gateway of 0.8.0 needs it to be true
    is_last: bool = False
    """Its gateway drains. The peer confirms that on both connections, behind its last batches."""


class Ping(msgspec.Struct, frozen=True, tag="ping"):
    """The accepting peer echoes it."""

    confirms: bool = False  # the last ProcessList


type Message = Ticket | ProcessList | Ping | Predict | Predicted | TunnelFrame
_DECODER: Final[msgspec.msgpack.Decoder[Message]] = msgspec.msgpack.Decoder(Message)
_decode: Final = message_decoder(_DECODER.decode, "a message from another gateway")


class Listener(Protocol):
    def on_message(self, connection: LinkConnection, message: Message, data: bytes | memoryview) -> None: ...
    def on_lost(self, connection: LinkConnection) -> None: ...


class LinkConnection(asyncio.BufferedProtocol):
    """One of a link's two connections."""

    def __init__(self, listener: Listener) -> None:
        self.listener = listener
        self._frames = FrameDecoder(UNAUTHENTICATED_BYTES_MAX, 0)
        self._transport: asyncio.Transport | None = None
        self._delivery: Delivery | None = None  # once it is asked for

    def is_sending(self) -> bool:
        """Whether bytes are on their way to the peer, and get further."""
        if self._transport is None:
            return False
        now = asyncio.get_running_loop().time()
        self._delivery = delivery = self._delivery or Delivery(self._transport, now)
        delivery.update(now)
        return delivery.unsent > 0 and delivery.quiet_s < STALLED_S

    def trust(self) -> None:
        """Raise the size limits, once the peer is authenticated as a gateway of this cluster."""
        self._frames.header_bytes_max, self._frames.body_bytes_max = HEAD_BYTES_MAX, DATA_BYTES_MAX

    def send(self, message: Message, data: Sequence[Bytes] = ()) -> None:
        """The caller limits the send buffer: a peer has few batches in flight."""
        if self._transport is not None and not self._transport.is_closing():
            head = encode(message)
            self._transport.write(b"".join([frame_head(Kind.NOTIFY, 0, len(head), sum(map(len, data))), head, *data]))

    def close(self) -> None:
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.abort()

    # -- called by the transport -------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self._frames.drop()
        self.listener.on_lost(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._frames.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        self._frames.received(nbytes)
        try:
            while self._transport is not None and (frame := self._frames.next()) is not None:
                self.listener.on_message(self, _decode(frame.header), frame.body)
        except DecodeError as error:
            log.info("message between gateways cannot be read", extra={"error": str(error)})
            self.close()


class Link:
    """Both connections."""

    def __init__(self, small: LinkConnection, large: LinkConnection) -> None:
        self._small, self._large = small, large

    def send(self, message: Message, data: Sequence[Bytes] = ()) -> None:
        (self._large if sum(map(len, data)) > INLINE_BYTES else self._small).send(message, data)

    def send_frame(self, frame: TunnelFrame, data: bytes) -> None:
        self._large.send(frame, [data])

    def close(self) -> None:
        self._small.close()
        self._large.close()
