"""HTTP/2 at the hosts of web apps (decision 112).

Rule 1: each stream is the transport of an ordinary Connection with one request. So that request is
        routed and authorized by its own authority, and has all the usual limits.
Rule 2: browsers reuse a connection for all names of its certificate. Those that are not an app's
        get 421, after which the browser opens another connection.
Rule 3: the end of a request is passed on only once the stream has ended with the right length.
Rule 4: a stream that is not read gets no more window, but the connection always does.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

from h2.errors import ErrorCodes

from idunno.base.errors import IdunnoError
from idunno.base.sockets.delivery import Delivery
from idunno.gateway.http.connection import Connection
from idunno.gateway.http.errors import Misdirected
from idunno.gateway.http.guard import host_name
from idunno.gateway.http.heads import HEAD_END
from idunno.gateway.http.output import PIECE_BYTES
from idunno.gateway.http.request import Request
from idunno.gateway.http.site import Site
from idunno.gateway.http2.connection import WINDOW_BYTES, Http2Connection
from idunno.gateway.http2.heads import request_head, response_headers
from idunno.models.hosted.web import Headers

STREAMS_MAX: Final = 250
"""All tabs of a host share one connection, and each may keep several streams open."""
SITE_STREAMS_MAX: Final = 4_096
STREAMS_MIN: Final = 16
"""Streams take memory but no descriptor. While an address has the most, a connection gets these."""
FIRST_WINDOW_BYTES: Final = 65_535
"""That of HTTP/2. A stream gets the rest of WINDOW_BYTES when its body has room."""
UPDATE_BYTES: Final = 32 * 1024
"""Less is not worth a window update."""


class PageConnection(Http2Connection["PageStream"]):
    """A connection whose TLS handshake has named an app's host."""

    def __init__(self, site: Site) -> None:
        super().__init__(site, STREAMS_MAX)
        self._owed = 0  # of the connection's window
        self._served: set[str] = set()  # the hosts so far

    @property
    def is_transferring(self) -> bool:
        return super().is_transferring or any(stream.inner.is_transferring for stream in self.streams.values())

    def check_timeouts(self) -> None:
        super().check_timeouts()
        if self.site.is_unready:  # as `Connection: close` does for HTTP/1.1
            self.shut_down()

    def check_host(self, authority: bytes) -> None:
        """Raises Misdirected."""
        if self.site.is_app_host(authority):
            self._served.add(host_name(authority))
            return
        if host_name(authority) in self._served:  # it was an app's, so the browser would ask here again
            self.shut_down()
        raise Misdirected("this connection is for the hosts of web apps: open another one for this host")

    def _on_request(self, event: Any) -> None:
        if self.site.streams >= SITE_STREAMS_MAX and len(self.streams) >= STREAMS_MIN:
            self.h2.reset_stream(event.stream_id, ErrorCodes.REFUSED_STREAM)
            return
        self.site.streams += 1
        stream = self.streams[event.stream_id] = PageStream(self, event.stream_id)
        stream.begin(event.headers, has_body=event.stream_ended is None)

    def _acknowledge(self, event: Any) -> None:
        self._owed += event.flow_controlled_length
        if self._owed >= UPDATE_BYTES:
            self.h2.increment_flow_control_window(self._owed)
            self._owed = 0
        if (stream := self.streams.get(event.stream_id)) is not None:
            stream.acknowledge(event.flow_controlled_length)

    def _on_data(self, stream: PageStream, data: bytes) -> None:
        stream.on_data(data)

    def _on_end(self, stream: PageStream) -> None:
        stream.on_end()

    def _on_sent(self, stream: PageStream) -> None:
        stream.on_sent()

    def _on_closed(self, stream: PageStream) -> None:
        self.site.streams -= 1
        stream.unsent = memoryview(b"")
        asyncio.get_running_loop().call_soon(stream.on_closed)  # its `inner` may be the caller

    def _check_stream(self, stream: PageStream) -> None:
        stream.inner.check_timeouts()


class PageStream(asyncio.Transport):
    """One stream, as the transport of `inner`."""

    def __init__(self, outer: PageConnection, number: int) -> None:
        super().__init__({name: outer.transport.get_extra_info(name) for name in ("peername", "sockname")})
        self.outer, self.number, self.unsent = outer, number, memoryview(b"")
        self.written = 0  # of the response's body
        self._head: bytes | None = b""  # the start of the response's head. None: it is sent
        self._wants_body = True  # the request is no HEAD, which `inner` may refuse before it knows
        self._left: int | None = 0  # of the request's body. None: it has no length
        self._held = b""  # rule 3
        self._owed = WINDOW_BYTES - FIRST_WINDOW_BYTES
        self._is_reading, self._is_full = True, False
        self._has_request_ended = self._has_eof = self._has_response_ended = self._is_closing = False
        self.inner = StreamConnection(self)

    @property
    def _is_open(self) -> bool:
        return self.number in self.outer.streams

    # -- called by the connection ------------------------------------------------------------------

    def begin(self, headers: Headers, *, has_body: bool) -> None:
        self._wants_body = (b":method", b"HEAD") not in headers
        try:
            head = request_head(headers, has_body=has_body)
            self.outer.check_host(head.host)
        except IdunnoError as error:
            self._left = None
            self.inner.fail(error)
            return
        self._left = head.length
        self._pass_on(head.text)
        if has_body:
            self.acknowledge(0)

    def on_data(self, data: bytes) -> None:
        if self._left is not None:
            self._left -= len(data)
            self._pass_on(data)
        elif data:
            self._pass_on(b"%x\r\n%b\r\n" % (len(data), data))

    def on_end(self) -> None:
        self._has_request_ended = True
        if self._has_response_ended:
            self.outer.close_streams(self)
        elif self._left is None:
            self.inner.data_received(b"0\r\n\r\n")
        elif not self._left:
            self.inner.data_received(self._held)
        elif not self._has_eof:
            self._reset(ErrorCodes.PROTOCOL_ERROR)

    def acknowledge(self, size: int) -> None:
        self._owed += size
        takes_more = self._is_reading and self._is_open and not self._has_request_ended
        if self._owed >= UPDATE_BYTES and takes_more and self.outer.h2.is_open(self.number):
            self.outer.h2.increment_flow_control_window(self._owed, self.number)
            self._owed = 0

    def on_sent(self) -> None:
        if self._has_eof:
            self._end_response()
        elif self._is_full:
            self._is_full = False
            self.inner.resume_writing()

    def on_closed(self) -> None:
        self.inner.connection_lost(None)
        del self.inner  # it holds this stream, which only the collector would free

    # -- called by `inner` -------------------------------------------------------------------------

    def write(self, data: Any) -> None:
        if not (data and self._is_open):
            return
        body = self._send_heads(data)
        if self._wants_body:
            self.unsent = memoryview(bytes(self.unsent) + body)
            self.written += len(body)
        self.outer.send(self)
        if len(self.unsent) >= PIECE_BYTES and not self._is_full:
            self._is_full = True
            self.inner.pause_writing()

    def get_write_buffer_size(self) -> int:
        return len(self.unsent)

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self.acknowledge(0)
        self.outer.flush()

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._has_eof = True
        if not self._is_open:
            return
        self.inner.output.reserve(len(self.unsent))
        if self._is_full:  # nothing more will be written, so only that rest counts
            self._is_full = False
            self.inner.output.on_resume()
        self.outer.send(self)

    def is_closing(self) -> bool:
        return self._is_closing or not self._is_open

    def close(self) -> None:
        self._is_closing = True
        self.write_eof()

    def abort(self) -> None:
        self._reset(ErrorCodes.NO_ERROR if self._has_response_ended else ErrorCodes.INTERNAL_ERROR)

    # -- inside ------------------------------------------------------------------------------------

    def _pass_on(self, data: bytes) -> None:
        if self._left is None or self._left > 0:
            self.inner.data_received(data)
        else:
            self._held += data

    def _send_heads(self, data: bytes) -> bytes:
        """Send the heads that are whole, up to the final one. Returns the rest."""
        while self._head is not None and data:
            self._head, end, data = (self._head + data).partition(HEAD_END)
            if end:
                self.outer.h2.send_headers(self.number, response_headers(self._head))
                self._head = b"" if self._head.startswith(b"HTTP/1.1 1") else None
        return data

    def _end_response(self) -> None:
        if self._head is not None:
            self.abort()
            return
        if not self._has_response_ended:
            self._has_response_ended = True
            self.outer.h2.end_stream(self.number)
        if self._has_request_ended:
            self.outer.close_streams(self)
        elif self._is_closing:
            self.abort()

    def _reset(self, code: ErrorCodes) -> None:
        if not self._is_open:
            return
        if self.outer.h2.is_open(self.number):
            self.outer.h2.reset_stream(self.number, code)
        self.outer.close_streams(self)
        self.outer.flush()


class StreamConnection(Connection):
    """The connection of one stream. It has no descriptor, so only its own connection lists it."""

    def __init__(self, stream: PageStream) -> None:
        super().__init__(stream.outer.site)
        self._outer = stream.outer
        self._attach(stream, StreamDelivery(stream))

    def send_head(self, request: Request, head: bytes, sized: bytes | None = None) -> None:
        """The stream marks the end of any body, so none is chunked."""
        super().send_head(request, head, sized or b"")

    def charge_output(self, request: Request) -> None:
        """The buffers of the whole connection count for the app that has responded last."""
        super().charge_output(request)
        self._outer.output.charge(request.account.share.responses, is_keyless=request.is_public)


class StreamDelivery(Delivery):
    """A stream that waits for its turn is stalled only if its whole connection is."""

    def __init__(self, stream: PageStream) -> None:
        super().__init__(stream, stream.outer.site.now)
        self._stream = stream

    def _read(self) -> None:
        stream, outer = self._stream, self._stream.outer
        self.unsent = len(stream.unsent)
        self.acknowledged = stream.written - self.unsent
        # On a full connection, the client may not yet have the data that has used up the window.
        waits_for_turn = outer.output.is_full or not outer.h2.is_refusing_data(stream.number)
        if self.unsent and waits_for_turn:
            self.since = max(self.since, outer.moved_at)
