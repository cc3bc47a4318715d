# gRPC calls on one HTTP/2 connection. To the routes it looks like an HTTP/1.1 connection
# (http/connection.py).
#
# Rule 1: the limits are those of http/config.py, and all that is kept for a client is counted.
# Rule 2: host and key are checked before a message is read.
# Rule 3: a connection ends gracefully (RFC 9113, 6.8). A first GOAWAY tells the client to start no
#         more calls. A round trip later, a second one names the last call that is served, so the
#         client knows that all later ones are safe to repeat.
from __future__ import annotations

import asyncio
import math
import re
import struct
from typing import Any, Final, Literal, cast
from urllib.parse import quote

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.exceptions
import h2.settings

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
from idunno.gateway.http.connection import Connection
from idunno.gateway.http.errors import TooSlow, Unsupported
from idunno.gateway.http.request import Request
from idunno.gateway.http.site import Site
from idunno.gateway.protocols.grpc.messages import CALLS, INFERENCE, SERVICES

STATUSES: Final = {400: 3, 401: 16, 403: 7, 404: 5, 408: 4, 409: 10, 413: 8, 429: 8, 501: 12, 503: 14, 504: 4}
"""gRPC status by HTTP status. Any other is INTERNAL."""
INTERNAL: Final = 13
WINDOW_BYTES: Final = 1024 * 1024
"""The flow-control window. With HTTP/2's default of 64 KB, an image would take ten round trips."""
DROPPED_HEADERS: Final = (b":", b"content-", b"accept-encoding")
"""Prefixes of headers that gRPC uses otherwise than the shared HTTP code would."""
STREAM_BYTES_MAX: Final = 64 * 1024
"""A stream of requests with its responses. Reflection takes 5 KB for all services."""
STREAMING_MAX: Final = 8
"""Calls on one connection whose responses stream. They need no key, and a watch never ends."""
LAST_STREAM: Final = 2**31 - 1
_UNITS_S: Final = {b"H": 3600, b"M": 60, b"S": 1, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_timeout: Final = re.compile(rb"(\d{1,20})([HMSmun])").fullmatch
_PREFIX: Final = struct.Struct(">?I")
"""Whether the message is compressed, and its length."""
_GOAWAY: Final = struct.Struct(">2xBB5xI4x")
"""A frame without an error: its length, type and last stream."""
_GOAWAY_PING: Final = b"goaway\0\0"
_OK_HEADERS: Final = [(b":status", b"200"), (b"content-type", b"application/grpc")]
_OK_TRAILERS: Final = [(b"grpc-status", b"0")]


class Call(Request):
    """A handler responds once, or else sends messages with `stream`. It is called for each message
    of a stream of requests. If it sets `on_drain`, that is called each second to send more, and the
    call lasts as long as the connection."""

    __slots__ = ("deadline", "has_headers", "number", "parts", "received", "since", "takes", "trailers", "unsent")

    def __init__(self, connection: GrpcConnection, number: int, site: Site) -> None:
        super().__init__(cast(Connection, connection), site.clock())
        self.number, self.since = number, site.now
        self.deadline = math.inf  # by the site's clock
        self.takes, self.received = "", 0  # the type of its requests, and their bytes
        self.parts: list[bytes] | None = []  # None: no more is read
        self.has_headers = False  # those of the response are sent
        self.unsent = memoryview(b"")
        self.trailers: list[tuple[bytes, bytes]] = []  # they follow what is unsent, and end the call


class _Http2(h2.connection.H2Connection):
    """h2 takes every GOAWAY, sent or received, for the end, and refuses to send responses then."""

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[Any]]:
        if frame.error_code:
            return super()._receive_goaway_frame(frame)
        return [], [h2.events.ConnectionTerminated()]


class GrpcConnection(asyncio.Protocol):
    def __init__(self, site: Site) -> None:
        self.site, self.client = site, ""
        self._transport = cast(asyncio.Transport, None)  # until connection_made
        self._h2: Any = _Http2(h2.config.H2Configuration(client_side=False))
        self._streams: dict[int, Call] = {}
        self._since = site.now  # when the connection became idle, or the client stopped reading
        self._is_paused = False
        self._phase: Literal["open", "warned", "draining", "closed"] = "open"  # after each GOAWAY
        self._phase_since = site.now

    # -- called by the transport -------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.site.connections.add(cast(Connection, self))
        if len(self.site.connections) > self.site.connections_max:
            self.abort()
            return
        self.client, codes = self.addresses[0][0], h2.settings.SettingCodes
        self._h2.initiate_connection()
        self._h2.update_settings({codes.INITIAL_WINDOW_SIZE: WINDOW_BYTES})
        self._h2.increment_flow_control_window(WINDOW_BYTES)
        if self.site.is_stopping:
            self.shut_down()
        self._flush()

    def connection_lost(self, error: Exception | None) -> None:
        self.site.connections.discard(cast(Connection, self))
        if self.site.is_stopping and not self.site.connections:
            self.site.drained.set()
        for stream in list(self._streams.values()):
            self._close_stream(stream)

    def data_received(self, data: bytes) -> None:
        if self._phase == "closed":
            return
        try:
            events = self._h2.receive_data(data)
        except h2.exceptions.ProtocolError:  # h2 has written the reason for the client
            self._flush()
            self._transport.close()
            return
        # h2 has read them all, and accepts no response for a call that has ended meanwhile.
        if any(isinstance(event, h2.events.ConnectionTerminated) and event.error_code for event in events):
            self._transport.close()
            return
        cancelled = {event.stream_id for event in events if isinstance(event, h2.events.StreamReset)}
        for number in cancelled & self._streams.keys():
            self._close_stream(self._streams[number])
        for event in events:
            if isinstance(event, h2.events.DataReceived):
                self._h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            if getattr(event, "stream_id", 0) not in cancelled:
                self._handle_event(event)
        # Only now: h2 counts all calls in `data` as received, so all must be served.
        if self._phase == "warned" and any(map(_is_goaway_ack, events)):
            self._drain()
        self._flush()

    def pause_writing(self) -> None:
        self._is_paused, self._since = True, self.site.now
        self._transport.pause_reading()

    def resume_writing(self) -> None:
        self._is_paused = False
        self._transport.resume_reading()
        self._send_all()

    # -- what requests and the server use ----------------------------------------------------------

    @property
    def addresses(self) -> tuple[tuple[str, int], tuple[str, int]]:
        client, server = (self._transport.get_extra_info(name) or ("", 0) for name in ("peername", "sockname"))
        return client[:2], server[:2]

    def refusal(self, error: IdunnoError) -> tuple[int, bytes, bytes]:
        return error.http_status, quote(str(error)[:1000], safe=" ").encode(), b""

    def hold(self, request: Request, size: int) -> None:
        request.size += size
        self.site.memory.add(size)

    def respond(self, request: Request, status: int, body: bytes, kind: bytes, headers: bytes) -> None:
        stream = cast(Call, request)
        if stream.is_over or self._transport.is_closing():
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
        if stream.is_over or self._transport.is_closing():
            return False
        self._add_message(stream, piece)
        self._send(stream)
        self._flush()
        return not stream.unsent

    def shut_down(self) -> None:
        """Serve the calls that the client has started, then close."""
        if self._phase != "open" or self._transport.is_closing():
            return
        self._go_away("warned", LAST_STREAM)
        self._h2.ping(_GOAWAY_PING)
        self._flush()

    def abort(self) -> None:
        self._transport.abort()

    def check_timeouts(self) -> None:
        """Enforce deadlines, and time out slow and idle clients. Called periodically."""
        now = self.site.now
        for stream in list(self._streams.values()):
            allowed = config.SLOW_S + stream.size / config.BODY_BYTES_PER_S
            if stream.unsent and now - stream.since > config.UNSENT_S:
                self.abort()
            elif stream.parts is not None and now - stream.since > allowed:
                stream.refuse(TooSlow(f"the request did not arrive within {allowed:.0f} s"))
            elif not stream.is_over and self.site.clock() >= stream.deadline:
                if stream.on_disconnect is not None:
                    stream.on_disconnect()
                stream.refuse(
                    DeadlineExceeded(f"the call's deadline of {stream.deadline - stream.began:g} s has passed")
                )
            elif stream.on_drain is not None and not stream.unsent:
                stream.on_drain()
        is_late = now - self._phase_since > config.LINGER_S
        if self._phase == "closed" and is_late:
            self._transport.close()
        elif self._phase == "warned" and is_late:
            self._drain()
        if now - self._since > config.IDLE_S:
            self._on_idle()

    # -- inside ------------------------------------------------------------------------------------

    def _on_idle(self) -> None:
        self._since = self.site.now
        if self._is_paused or self._phase == "closed":
            self.abort()
        elif not self._streams:
            self.shut_down()
        elif not self._transport.is_closing():  # TCP notices that a client is gone only if it is sent something
            self._h2.ping(bytes(8))
            self._flush()

    def _go_away(self, phase: Literal["warned", "draining"], last_stream: int) -> None:
        self._phase, self._phase_since = phase, self.site.now
        self._transport.write(self._h2.data_to_send() + _GOAWAY.pack(8, 7, last_stream))

    def _drain(self) -> None:
        """Take no more calls, and end those that would never end."""
        if self._transport.is_closing():
            return
        self._go_away("draining", self._h2.highest_inbound_stream_id)
        for stream in list(self._streams.values()):
            if stream.on_drain is not None:
                stream.on_drain()
            if stream.has_headers:
                stream.refuse(NotReady("this connection is closing: open another one"))
        self._flush()

    def _handle_event(self, event: Any) -> None:
        if isinstance(event, h2.events.WindowUpdated | h2.events.RemoteSettingsChanged):
            self._send_all()
        elif isinstance(event, h2.events.ConnectionTerminated):
            self.shut_down()
        elif isinstance(event, h2.events.RequestReceived):  # h2 allows 100 at once
            if self._phase in ("open", "warned"):
                self._streams[event.stream_id] = Call(self, event.stream_id, self.site)
            else:
                self._h2.reset_stream(event.stream_id, h2.errors.ErrorCodes.REFUSED_STREAM)
        stream = self._streams.get(getattr(event, "stream_id", 0))
        if stream is None or stream.parts is None:
            return
        try:
            if isinstance(event, h2.events.RequestReceived):
                self._on_headers(stream, dict(event.headers))
            elif isinstance(event, h2.events.DataReceived):
                stream.parts.append(event.data)
                self._count_bytes(stream, len(event.data))
                if stream.takes.endswith("*"):
                    self._dispatch_whole(stream, b"".join(stream.parts))
            elif isinstance(event, h2.events.StreamEnded):
                data, stream.parts = b"".join(stream.parts), None
                if stream.takes.endswith("*") and not data:
                    self._end(stream, _OK_TRAILERS)
                else:
                    self._dispatch(stream, data)
        except IdunnoError as error:
            stream.parts = None
            stream.refuse(error)

    def _on_headers(self, stream: Call, headers: dict[bytes, bytes]) -> None:
        stream.headers = {name: value for name, value in headers.items() if not name.startswith(DROPPED_HEADERS)}
        stream.headers[b"host"] = headers.get(b":authority") or headers.get(b"host", b"")
        stream.method, stream.target = b"POST", headers.get(b":path", b"")
        if stream.target not in CALLS:
            call = stream.target.decode(errors="replace").removeprefix(f"/{INFERENCE}/")
            raise Unsupported(f"unknown call {call[:80]!r}; supported: {', '.join(SERVICES[INFERENCE])}")
        stream.takes, _ = CALLS[stream.target]
        if _streams_back(stream) and sum(map(_streams_back, self._streams.values())) > STREAMING_MAX:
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
            self._h2.send_headers(stream.number, _headers(stream))
        stream.unsent = memoryview(b"".join((stream.unsent, _PREFIX.pack(False, len(message)), message)))
        stream.since = self.site.now
        self.hold(stream, len(message))

    def _end(self, stream: Call, trailers: list[tuple[bytes, bytes]]) -> None:
        stream.response, stream.on_disconnect, stream.on_drain, stream.parts = b"", None, None, None
        stream.trailers = trailers if stream.has_headers else _headers(stream) + trailers
        self._send(stream)
        self._flush()

    def _send_all(self) -> None:
        for stream in [one for one in self._streams.values() if one.unsent]:
            self._send(stream)
        self._flush()

    def _send(self, stream: Call) -> None:
        """Send as much of the response as the client has room for."""
        while stream.unsent and not self._is_paused:
            room = min(self._h2.local_flow_control_window(stream.number), self._h2.max_outbound_frame_size)
            if room <= 0:
                return
            self._h2.send_data(stream.number, bytes(stream.unsent[:room]))
            stream.unsent, stream.since = stream.unsent[room:], self.site.now
            if stream.unsent:
                self._flush()
        if stream.trailers and not stream.unsent:
            self._h2.send_headers(stream.number, stream.trailers, end_stream=True)
            self._close_stream(stream)

    def _close_stream(self, stream: Call) -> None:
        del self._streams[stream.number]
        self.site.memory.free(stream.size)
        self._since = self.site.now
        if stream.on_disconnect is not None and not stream.is_over:
            stream.on_disconnect()
        stream.on_disconnect, stream.on_drain, stream.response = None, None, b""

    def _flush(self) -> None:
        if self._transport.is_closing() or self._phase == "closed":
            return
        if data := self._h2.data_to_send():
            self._transport.write(data)
        if self._phase == "draining" and not self._streams:
            self._phase, self._phase_since = "closed", self.site.now
            if self._transport.can_write_eof():  # data for a closed socket would reset it, and lose responses
                self._transport.write_eof()
            else:
                self._transport.close()


def _headers(stream: Call) -> list[tuple[bytes, bytes]]:
    name, _, value = stream.id_header.strip().partition(b": ")
    return [*_OK_HEADERS, (name, value)] if name else _OK_HEADERS


def _streams_back(stream: Call) -> bool:
    return stream.target in CALLS and CALLS[stream.target][1].endswith("*")


def _is_goaway_ack(event: Any) -> bool:
    return isinstance(event, h2.events.PingAckReceived) and event.ping_data == _GOAWAY_PING
