# gRPC calls on one HTTP/2 connection. To the routes it looks like an HTTP/1.1 connection
# (http/connection.py).
#
# Rule 1: the limits are those of http/config.py, and all that is kept for a client is counted.
# Rule 2: host and key are checked before a message is read.
from __future__ import annotations

import asyncio
import math
import re
import struct
from collections.abc import Callable
from typing import Any, Final, cast
from urllib.parse import quote

from h2.settings import SettingCodes

from idunno.base.errors import (
    DeadlineExceeded,
    DecodeError,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    NotReady,
    TooLarge,
)
from idunno.gateway.http import config
from idunno.gateway.http.errors import Unsupported
from idunno.gateway.http.intake import next_deadline, too_slow
from idunno.gateway.http.request import Request
from idunno.gateway.http.site import Site
from idunno.gateway.http2.connection import WINDOW_BYTES, Http2Connection

STATUSES: Final = {400: 3, 401: 16, 403: 7, 404: 5, 408: 4, 409: 10, 413: 8, 429: 8, 501: 12, 503: 14, 504: 4}
"""gRPC status by HTTP status. Any other is INTERNAL."""
INTERNAL: Final = 13
CALLS_MAX: Final = 100
DROPPED_HEADERS: Final = (b":", b"content-", b"accept-encoding")
"""Prefixes of headers that gRPC uses otherwise than the shared HTTP code would."""
STREAM_BYTES_MAX: Final = 64 * 1024
"""A stream of requests with its responses. Reflection takes 5 KB for all services."""
STREAMING_MAX: Final = 8
"""Calls on one connection whose responses stream. They need no key, and a watch never ends."""
RAPID_RESET_S: Final = 0.005
"""A client that cancels a call later has waited for it, as up to a deadline. That is no flood."""
_UNITS_S: Final = {b"H": 3600, b"M": 60, b"S": 1, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_timeout: Final = re.compile(rb"(\d{1,20})([HMSmun])").fullmatch
_PREFIX: Final = struct.Struct(">?I")
"""Whether the message is compressed, and its length."""
_OK_HEADERS: Final = [(b":status", b"200"), (b"content-type", b"application/grpc")]
_OK_TRAILERS: Final = [(b"grpc-status", b"0")]


class Call(Request):
    """A handler responds once, or else sends messages with `stream`. It is called for each message
    of a stream of requests. If it sets `on_drain`, that is called each second to send more, and the
    call lasts as long as the connection."""

    __slots__ = (
        *("deadline", "has_headers", "number", "parts", "read_by", "received", "since", "streams_back", "streams_in"),
        *("trailers", "unsent"),
    )

    def __init__(self, connection: GrpcConnection, number: int, site: Site) -> None:
        super().__init__(cast(Any, connection), site.memory.common.small, site.clock())
        self.number, self.since = number, site.now
        self.read_by = site.now + config.PAUSE_S  # the deadline for more of its requests
        self.deadline = math.inf
        self.streams_in = self.streams_back = False
        self.received = 0  # the bytes of its requests
        self.parts: list[bytes] | None = []  # None: no more is read
        self.has_headers = False  # those of the response are sent
        self.unsent = memoryview(b"")
        self.trailers: list[tuple[bytes, bytes]] = []  # they follow what is unsent, and end the call


class GrpcConnection(Http2Connection[Call]):
    """`streaming` says for a path whether its requests stream, and whether its responses do. It
    raises Unsupported for an unknown call."""

    def __init__(self, site: Site, streaming: Callable[[bytes], tuple[bool, bool]]) -> None:
        super().__init__(site, CALLS_MAX)
        self._streaming = streaming
        self.client = ""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.client = self.addresses[0][0]
        self.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
        self.flush()

    # -- what requests use -------------------------------------------------------------------------

    @property
    def addresses(self) -> tuple[tuple[str, int], tuple[str, int]]:
        client, server = (self.transport.get_extra_info(name) or ("", 0) for name in ("peername", "sockname"))
        return client[:2], server[:2]

    def refusal(self, error: IdunnoError) -> tuple[int, bytes, bytes]:
        return error.http_status, quote(str(error)[:1000], safe=" ").encode(), b""

    def hold(self, request: Request, size: int) -> None:
        if cast(Call, request).number in self.streams:  # else its bytes have been freed
            request.size += size
            request.account.add(size)

    def respond(self, request: Request, status: int, body: bytes, kind: bytes, headers: bytes) -> None:
        stream = cast(Call, request)
        if not self._may_send(stream):
            return
        if status in (404, 503) and stream.target.endswith(b"Ready"):
            status, body = 200, b""  # "not ready" is an ordinary response here
        if status == 200:
            self._add_message(stream, body)
            self._end(stream, _OK_TRAILERS)
        else:
            self._end(stream, [(b"grpc-status", b"%d" % STATUSES.get(status, INTERNAL)), (b"grpc-message", body)])

    def stream(self, request: Request, piece: bytes) -> bool:
        stream = cast(Call, request)
        if not self._may_send(stream):
            return False
        self._add_message(stream, piece)
        self.send(stream)
        return not stream.unsent

    # -- called by the base class ------------------------------------------------------------------

    def _on_request(self, event: Any) -> None:
        stream = self.streams[event.stream_id] = Call(self, event.stream_id, self.site)
        self._read(stream, self._on_headers, dict(event.headers))

    def _acknowledge(self, event: Any) -> None:
        self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)

    def _on_data(self, stream: Call, data: bytes) -> None:
        self._read(stream, self._add_part, data)

    def _on_end(self, stream: Call) -> None:
        self._read(stream, self._dispatch_rest)

    def _on_sent(self, stream: Call) -> None:
        if stream.trailers:
            self.h2.send_headers(stream.number, stream.trailers, end_stream=True)
            self.close_streams(stream)

    def _on_closed(self, stream: Call) -> None:
        stream.account.free(stream.size)
        if not stream.is_over and self.site.clock() - stream.began > RAPID_RESET_S:
            self.forgive_reset()
        if stream.on_disconnect is not None and not stream.is_over:
            stream.on_disconnect()
        stream.on_disconnect, stream.on_drain, stream.response = None, None, b""

    def _check_stream(self, stream: Call) -> None:
        now = self.site.now
        if stream.unsent and now - max(stream.since, self.moved_at) > config.PAUSE_S:
            self.abort()
        elif stream.parts is not None and now > stream.read_by:
            stream.refuse(too_slow())
        elif not stream.is_over and self.site.clock() >= stream.deadline:
            if stream.on_disconnect is not None:
                stream.on_disconnect()
            stream.refuse(DeadlineExceeded(f"the call's deadline of {stream.deadline - stream.began:g} s has passed"))
        elif stream.on_drain is not None and not stream.unsent:
            stream.on_drain()

    def _on_draining(self) -> None:
        for stream in list(self.streams.values()):
            if stream.on_drain is not None:
                stream.on_drain()
            if stream.has_headers:
                stream.refuse(NotReady("this connection is closing: open another one"))

    # -- inside ------------------------------------------------------------------------------------

    def _may_send(self, stream: Call) -> bool:
        return not stream.is_over and stream.number in self.streams and not self.transport.is_closing()

    def _read(self, stream: Call, step: Callable[..., None], *arguments: Any) -> None:
        """Take a step of reading the call's requests, unless it is refused."""
        if stream.parts is None:
            return
        try:
            step(stream, *arguments)
        except IdunnoError as error:
            stream.parts = None
            stream.refuse(error)

    def _add_part(self, stream: Call, data: bytes) -> None:
        assert stream.parts is not None
        stream.parts.append(data)
        stream.read_by = next_deadline(stream.read_by, len(data), self.site.now)
        self._count_bytes(stream, len(data))
        if stream.streams_in:
            self._dispatch_whole(stream, b"".join(stream.parts))

    def _dispatch_rest(self, stream: Call) -> None:
        data, stream.parts = b"".join(stream.parts or ()), None
        if stream.streams_in and not data:
            self._end(stream, _OK_TRAILERS)
        else:
            self._dispatch(stream, data)

    def _on_headers(self, stream: Call, headers: dict[bytes, bytes]) -> None:
        stream.headers = {name: value for name, value in headers.items() if not name.startswith(DROPPED_HEADERS)}
        stream.headers[b"host"] = headers.get(b":authority") or headers.get(b"host", b"")
        stream.method, stream.target = b"POST", headers.get(b":path", b"")
        stream.streams_in, stream.streams_back = self._streaming(stream.target)
        if stream.streams_back and sum(one.streams_back for one in self.streams.values()) > STREAMING_MAX:
            raise Exhausted(f"this connection has {STREAMING_MAX} streaming calls already: end one")
        if b"grpc-timeout" in headers:
            if (timeout := _timeout(headers[b"grpc-timeout"])) is None:
                raise InvalidArgument("grpc-timeout must be a number and a unit, such as 30S")
            stream.deadline = stream.began + int(timeout[1]) * _UNITS_S[timeout[2]]
        stream.handler = self.site.router(stream)

    def _count_bytes(self, stream: Call, size: int) -> None:
        self.hold(stream, size)
        stream.received += size
        if stream.size > config.BODY_BYTES_MAX:
            raise TooLarge(f"the message has more than {config.BODY_BYTES_MAX >> 20} MiB: use `idunno infer`")
        if (
            stream.received > config.STRANGER_BYTES_MAX
            and self.site.needs_key
            and b"authorization" not in stream.headers
        ):
            raise TooLarge(f"a message without a key has at most {config.STRANGER_BYTES_MAX} bytes")
        if self.site.memory.is_full:
            raise Exhausted("too many request bytes are in flight: try again later")

    def _dispatch_whole(self, stream: Call, data: bytes) -> None:
        """Handle the messages that have arrived whole, and keep the rest."""
        while stream.parts is not None and len(data) >= _PREFIX.size:
            end = _PREFIX.size + _PREFIX.unpack_from(data)[1]
            if len(data) < end <= STREAM_BYTES_MAX:
                break
            message, data = data[:end], data[end:]
            if max(stream.size, end) > STREAM_BYTES_MAX:
                raise TooLarge(f"the messages of this call have more than {STREAM_BYTES_MAX} bytes: start another")
            self._dispatch(stream, message)
        if stream.parts is not None:
            stream.parts = [data]

    def _dispatch(self, stream: Call, data: bytes) -> None:
        is_compressed, size = _PREFIX.unpack_from(data) if len(data) >= _PREFIX.size else (False, -1)
        if is_compressed:
            raise Unsupported("compressed messages are not supported: send them uncompressed")
        if size < 0 or size != len(data) - _PREFIX.size:
            raise DecodeError(f"these {len(data)} bytes are not one gRPC message")
        assert stream.handler is not None
        stream.body = data[_PREFIX.size :]
        stream.handle(stream.handler)

    def _add_message(self, stream: Call, message: bytes) -> None:
        if not stream.has_headers:
            stream.has_headers = True
            self.h2.send_headers(stream.number, _headers(stream))
        stream.unsent = memoryview(b"".join((stream.unsent, _PREFIX.pack(False, len(message)), message)))
        stream.since = self.site.now
        self.hold(stream, len(message))

    def _end(self, stream: Call, trailers: list[tuple[bytes, bytes]]) -> None:
        stream.response, stream.on_disconnect, stream.on_drain, stream.parts = b"", None, None, None
        stream.trailers = trailers if stream.has_headers else _headers(stream) + trailers
        self.send(stream)


def _headers(stream: Call) -> list[tuple[bytes, bytes]]:
    name, _, value = stream.id_header.strip().partition(b": ")
    return [*_OK_HEADERS, (name, value)] if name else _OK_HEADERS
