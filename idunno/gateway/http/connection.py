# HTTP/1.1 on one connection.
#
# Rule 1: callbacks only. A task and a future for each request would cost a third of the speed.
# Rule 2: responses are sent in the order of their requests.
# Rule 3: every size and wait that a client controls has a limit (config.py), and all its buffers
#         are counted (memory.py). Reading pauses while a limit is reached. intake.py times a slow
#         body, and output.py a slow reader.
# Rule 4: a head (request line and headers) that is byte for byte in the cache is not parsed again.
#         Most clients repeat theirs for hours, and parsing is a fifth of a small request's work.
# Rule 5: a refused request gets its response before the connection closes; its body is discarded.
# Rule 6: a web app's large upload is in flight while it is incoming, so its response may be early.
from __future__ import annotations

import asyncio
import logging
import socket
from collections import deque
from collections.abc import Callable
from typing import Final, cast

import httptools

from idunno.base.errors import DecodeError, Exhausted, IdunnoError, InternalError, InvalidArgument, TooLarge
from idunno.base.sockets.delivery import Delivery, keep_alive
from idunno.gateway.http import config, cors, heads
from idunno.gateway.http.errors import TooSlow
from idunno.gateway.http.heads import FOR_APP, HEAD_END, HTTP_1_0, STREAMS_EARLY
from idunno.gateway.http.intake import Intake
from idunno.gateway.http.output import PIECE_BYTES, Output
from idunno.gateway.http.request import JSON, REASONS, Handler, Request
from idunno.gateway.http.site import Site
from idunno.gateway.http.uploads import BUFFER_BYTES, Upload

log: Final = logging.getLogger(__name__)

CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_NO_ADDRESS: Final[tuple[str, int]] = "", 0


class Connection(asyncio.Protocol):
    def __init__(self, site: Site) -> None:
        self.site = site
        self.client = ""  # its address
        self.addresses = _NO_ADDRESS, _NO_ADDRESS  # host and port of the client, and of this server
        self._transport = cast(asyncio.Transport, None)  # until connection_made
        self.output = cast(Output, None)  # likewise
        self._parser = httptools.HttpRequestParser(self)
        self._in_flight: deque[Request] = deque()  # in the order of their responses
        self._incoming: Request | None = None
        self._intake: Intake | None = None  # of its body, unless that comes in one read
        self._is_refused = False  # the incoming request, whose body is only read to keep the connection
        self._last_parsed: Request | None = None  # the last request whose headers were in the data just read
        self._body_parts: list[bytes] = []  # of the incoming body, after its first part
        self._body_bytes = 0  # of the incoming request
        self._check_head_size = False
        self._fed_bytes = 0  # of the incoming request, after its first read; of an upload, after its last part
        self._since = site.now  # when the incoming request began, or the connection became idle
        self._is_reading = True
        self._is_upload_full = self._owes_continue = False
        self._has_keepalive = False
        self._is_closing = False  # no more requests are taken
        self._has_unread = False  # the remainder of a refused request may still arrive
        self._has_unread_upload = False  # that remainder is of a web app's large upload
        self._is_half_closed = False
        self._prefix_sent: Request | None = None  # the first byte of its response has been sent
        self._streaming: Request | None = None  # the headers of its streamed response have been sent
        self._is_chunked = False  # that response
        self.may_stream: Callable[[], bool] | None = None  # if set, that response is cut off once it says no
        self._deferred: dict[Request, Handler] = {}  # see `defer`

    # -- called by the transport -------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        site, transport = self.site, cast(asyncio.Transport, transport)
        self._attach(transport, Delivery(transport, site.now))
        site.connections.add(self)
        if len(site.connections) > site.connections_max:
            self.fail(Exhausted(f"there are {site.connections_max} connections already: try again later"))
            if not transport.is_closing():
                transport.close()  # at once, because descriptors are scarce

    def _attach(self, transport: asyncio.Transport, delivery: Delivery) -> None:
        self._transport, self.output = transport, Output(transport, self.site, delivery)
        client, server = map(transport.get_extra_info, ("peername", "sockname"))
        self.addresses = (client or _NO_ADDRESS)[:2], (server or _NO_ADDRESS)[:2]  # the client may have left
        self.client = self.addresses[0][0]

    def connection_lost(self, error: Exception | None) -> None:
        self.site.remove(self)
        self._is_closing = True
        if self._incoming is not None:
            self._cut_off_incoming()
        abandoned, self._in_flight = self._in_flight, deque()
        self._body_parts, self._last_parsed, self._prefix_sent, self._streaming = [], None, None, None
        self._deferred.clear()
        self.may_stream = None
        del self._parser  # it holds this connection, which only the collector would free
        self.output.release()
        for request in abandoned:
            request.account.free(request.size)
            request.size = 0
            if request.on_disconnect is not None and not request.is_over:
                request.on_disconnect()
            request.on_disconnect, request.on_drain, request.response = None, None, b""

    def data_received(self, data: bytes) -> None:
        if self._is_closing:
            return None
        if self._incoming is None and self._handle_cached(data):
            return None
        size = len(data)
        self._check_head_size = size > config.HEAD_BYTES_MAX
        if self._incoming is not None:
            self._fed_bytes += size
            self._check_head_size |= self._fed_bytes > config.HEAD_BYTES_MAX
        while data:
            try:
                self._parser.feed_data(data)
                break
            except httptools.HttpParserUpgrade as upgrade:
                request, self._incoming = self._incoming, None
                data = (heads.without_upgrade(request) if request else b"") + data[upgrade.args[0] :]
            except httptools.HttpParserCallbackError as error:
                log.exception("a request made the server fail", exc_info=error.__context__ or error)
                return self.fail(InternalError("internal error in idunno: see the node's log"))
            except httptools.HttpParserError as error:
                return self._on_parse_error(error)
        return self._after_reading(data)

    def _after_reading(self, data: bytes) -> None:
        parsed, self._last_parsed = self._last_parsed, None  # or an idle connection would keep its last body
        if self._incoming is None:
            if parsed is not None and not self._is_closing and not self._fed_bytes:
                heads.cache(parsed, data)
            return
        allowance = BUFFER_BYTES if self._incoming.upload else 10 * self._body_bytes
        if self._fed_bytes > config.HEAD_BYTES_MAX + allowance:
            self.fail(heads.too_large())  # a line that has not ended yet is in the parser, which has no limits
        elif self._intake is None and self._incoming.handler is not None and not self._is_refused:
            self._intake = Intake(self._incoming)

    def eof_received(self) -> bool:
        """The client sends no more, but may still read: True keeps the connection for that."""
        may_read = self._transport.can_write_eof()  # TLS closes both directions
        if self._streaming is not None or (self.output.is_full and not may_read):
            self.abort()  # no client half-closes in the middle of a response
            return False
        if not may_read:
            return False
        self._is_half_closed = self._is_closing = True
        if self._incoming is not None:
            self.fail(DecodeError(f"the request is cut off after {self._body_bytes} bytes of its body"))
        if self._in_flight:
            return self._probe_client(self._in_flight[0])
        if self.output.is_full:
            self._close()
        return self.output.is_full

    def _probe_client(self, request: Request) -> bool:
        """A closed client looks like a half-closed one until it is sent a byte. All responses begin
        with the same byte, and on loopback the reset comes at once. Else the sweep finds it."""
        found = self._transport.get_extra_info("socket")
        if found is None or request.response is not None or request is self._prefix_sent:
            return True
        self._prefix_sent = request
        self.output.write(b"H")
        return not self._transport.is_closing() and not found.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)

    def pause_writing(self) -> None:
        self.output.on_pause()
        self._update_reading()

    def resume_writing(self) -> None:
        self.output.on_resume()
        if self.output.is_full:
            return
        self._flush()
        self._update_reading()
        if self._streaming is not None and self._streaming.on_drain is not None:
            self._streaming.on_drain()

    # -- called by the parser ----------------------------------------------------------------------

    def on_message_begin(self) -> None:
        if self._is_closing:
            return
        if len(self._in_flight) >= config.IN_FLIGHT_MAX:  # they came in one piece
            self._is_closing = self._has_unread = True
            return
        self._incoming = Request(self, self.site.memory.common.small, self.site.clock())
        self._body_bytes = self._fed_bytes = 0
        self._is_refused = False
        self._since = self.site.now

    def on_url(self, part: bytes) -> None:
        if self._incoming is not None:
            self._incoming.target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        request = self._incoming
        if request is None or request.handler is not None:  # after a body
            return
        name = name.lower()
        if name in request.headers:
            request.lines = request.lines or list(request.headers.items())
            request.lines.append((name, value))
            value = b"%b, %b" % (request.headers[name], value)
        elif request.lines:
            request.lines.append((name, value))
        request.headers[name] = value

    def on_headers_complete(self) -> None:
        if self._incoming is None:
            return None
        request = self._incoming
        if self._check_head_size and heads.size_of(request) > config.HEAD_BYTES_MAX:
            return self.fail(heads.too_large())
        if b"host" not in request.headers and self._parser.get_http_version() == "1.1":
            return self.fail(InvalidArgument("the request has no Host header"))
        request.method = self._parser.get_method()
        headers = request.headers
        if b"upgrade" in headers and self._parser.should_upgrade():
            return None  # see heads.without_upgrade
        if not request.target.startswith(b"/"):
            heads.split_absolute_target(request)
        if self._parser.get_http_version() == "1.0":
            headers[HTTP_1_0] = b""
        size = int(headers.get(b"content-length", 0))
        is_upload = (size > BUFFER_BYTES or b"transfer-encoding" in headers) and self.site.takes_upload(request)
        if size > config.BODY_BYTES_MAX and not is_upload:
            return self._on_large_head(request)
        try:
            request.handler = self.site.router(request)
            self._last_parsed = None if is_upload else request
        except IdunnoError as error:
            if size > config.UNREAD_BYTES_MAX or b"expect" in headers or b"transfer-encoding" in headers:
                return self.fail(error)
            refusal, self._is_refused = error, True
            request.handler = lambda request: request.refuse(refusal)
        if b"expect" in headers:
            self._owes_continue = headers[b"expect"].lower() == b"100-continue"
        if is_upload:
            request.upload = Upload(self._on_upload_full)
            self.hold(request, BUFFER_BYTES)
            request.handle(request.handler)
        elif size and not request.is_public and not self._is_refused:
            self._reserve(request, size)
        if self._owes_continue:
            self._send_continue()
        return None

    def _reserve(self, request: Request, size: int) -> None:
        if size > config.SMALL_BYTES:
            request.account = request.account.share.bodies
        if request.account.take(size):
            request.size = size
        else:
            self._intake = Intake(request)
            self._intake.reserve(size)

    def _on_large_head(self, request: Request) -> None:
        try:
            request.handler = self.site.router(request)
        except IdunnoError as error:
            return self.fail(error if FOR_APP in request.headers else _body_too_large())
        self._owes_continue = request.headers.get(b"expect", b"").lower() == b"100-continue"
        self._on_large_body(request)
        return self._send_continue() if self._owes_continue else None

    def _on_large_body(self, request: Request) -> None:
        """The body is too large to buffer. Only a web app's handler may take it as it arrives."""
        if FOR_APP not in request.headers or request.handler is None:
            return self.fail(_body_too_large())
        self._end_intake()
        request.move_to(request.account.share.small)
        request.upload = Upload(self._on_upload_full)
        for part in (request.body, *self._body_parts):
            request.upload.add(part)
        request.body, self._body_parts, self._last_parsed, self._fed_bytes = b"", [], None, 0
        self.hold(request, BUFFER_BYTES)
        self._in_flight.append(request)
        return request.handle(request.handler)

    def on_body(self, part: bytes) -> None:
        request = self._incoming
        if request is None:
            return
        self._body_bytes += len(part)
        if self._is_refused:
            return
        if request.upload is not None:
            self._fed_bytes = 0
            request.upload.add(part)
            return
        if request.body:
            self._body_parts.append(part)
        else:
            request.body = part
        if self._body_bytes > request.size and not (self._intake and self._intake.needs):
            self._count_unreserved(request)

    def _count_unreserved(self, request: Request) -> None:
        """For a body without a length, and for that of a stranger, who may only announce it."""
        self.hold(request, self._body_bytes - request.size)
        bytes_max = config.CHUNKED_BYTES_MAX if STREAMS_EARLY in request.headers else config.BODY_BYTES_MAX
        memory = request.account.memory
        if request.size > bytes_max:
            self._on_large_body(request)
        elif self._intake or memory.used > memory.half:
            self._intake = self._intake or Intake(request)
            self._intake.on_grown()

    def on_message_complete(self) -> None:
        request = self._incoming
        if request is None or request.handler is None:
            return None
        self._incoming = None
        self._owes_continue = False
        if self._intake is not None:
            if self._intake.is_waiting:  # but it has come all the same
                self.hold(request, self._intake.needs)
                self._is_closing |= bool(self._in_flight)  # or pipelined ones would have no limit
            self._end_intake()
        if self._body_parts:
            request.body = b"".join([request.body, *self._body_parts])
            self._body_parts = []
        if not self._parser.should_keep_alive():
            self._is_closing = True
        if request.upload is None:
            return self._dispatch(request, request.handler)
        request.upload.end(is_complete=True)
        self._on_upload_full(False)
        return None if request in self._in_flight else self._dispatch(request, lambda request: None)

    def _dispatch(self, request: Request, handler: Handler) -> None:
        if self.site.is_unready:
            self._is_closing = True
        self._in_flight.append(request)
        if len(self._in_flight) >= config.IN_FLIGHT_MAX:
            self._update_reading()
        request.handle(handler)

    # -- cached heads ------------------------------------------------------------------------------

    def _handle_cached(self, data: bytes) -> bool:
        """Handle `data` if it is one whole request with a cached head. Returns whether it was."""
        site, in_flight = self.site, len(self._in_flight)
        raw, end, body = data.partition(HEAD_END)
        head = site.heads.get(raw)
        if head is None or not end or len(body) != head.body_size or in_flight >= config.IN_FLIGHT_MAX:
            return False
        method, target, headers, handler, size, siblings, account = head
        if not account.take(size):
            return False
        request = Request(self, account, site.clock())
        request.method, request.target, request.headers, request.size = method, target, headers, size
        request.body, request.handler = body, handler
        if not in_flight:
            request.siblings, handler = siblings, siblings.handler or handler
        self._dispatch(request, handler)
        return True

    # -- responses ---------------------------------------------------------------------------------

    def respond(self, request: Request, status: int, body: bytes, kind: bytes, headers: bytes) -> None:
        if request is self._incoming:  # an upload is refused
            self._stop_reading()
        if not self._in_flight:  # the client left
            return
        assert request.response is None, "a second response"
        request.on_disconnect = request.on_drain = None
        headers += request.id_header + request.note_header
        if self.site.origins:
            headers += cors.response_headers(self.site.origins, request.headers)
        if self._is_closing and self._in_flight[-1] is request:
            headers += b"connection: close\r\n"
        elif b"connection" in request.headers:  # HTTP/1.0 clients need it
            headers += b"connection: keep-alive\r\n"
        sent = b"" if request.method == b"HEAD" else body
        if status == 200 and kind is JSON:
            response = b"%b%d\r\n%b\r\n%b" % (self.site.ok_prefix, len(body), headers, sent)
        else:
            if status >= 400:
                self.site.errors[status] += 1
            response = b"HTTP/1.1 %d %b\r\ncontent-type: %b\r\n%bcontent-length: %d\r\n%b\r\n%b" % (
                *(status, REASONS.get(status, b""), kind, self.site.common, len(body), headers, sent),
            )
        request.response = response[1:] if request is self._prefix_sent else response
        if self._in_flight[0] is request and not self.output.is_full:
            self._flush()
        else:
            request.move_to(request.account.share.responses)
            self.hold(request, len(response))

    def defer(self, request: Request, handler: Handler) -> bool:
        """Whether the request is pipelined behind others. `handler` then gets it after them."""
        if self._in_flight[0] is request:
            return False
        self._deferred[request] = handler
        return True

    def _handle_deferred(self) -> None:
        if self._in_flight and (handler := self._deferred.pop(self._in_flight[0], None)):
            self._in_flight[0].handle(handler)

    def begin_stream(self, request: Request, kind: bytes, headers: bytes) -> None:
        if not self._in_flight or self._in_flight[0] is not request:
            raise InvalidArgument("a streamed response cannot be pipelined behind other requests")
        self.send_head(request, b"HTTP/1.1 200 OK\r\ncontent-type: %b\r\n%b%b" % (kind, self.site.common, headers))

    def send_head(self, request: Request, head: bytes, sized: bytes | None = None) -> None:
        """Begin a streamed response to the first request in flight. `head`: its status line and
        headers. `sized`: the whole body, or b"" if its length follows from `head`."""
        head += request.id_header + request.note_header
        self._is_chunked = sized is None and HTTP_1_0 not in request.headers
        if self._is_chunked:
            head += b"transfer-encoding: chunked\r\n"
        elif sized is None:
            self._is_closing = True
            self.output.reset_unless_closed()
        if self.site.origins:
            head += cors.response_headers(self.site.origins, request.headers)
        if (self._is_closing and len(self._in_flight) == 1) or request is self._incoming:
            head += b"connection: close\r\n"
        elif HTTP_1_0 in request.headers:
            head += b"connection: keep-alive\r\n"
        data = b"%b\r\n%b" % (head[1:] if request is self._prefix_sent else head, sized or b"")
        if sized and len(data) <= PIECE_BYTES and not self.output.is_full:  # most responses
            self._transport.write(data)
        else:
            self.charge_output(request)
            self.output.write(data)
        self._prefix_sent = self._streaming = request

    def stream(self, request: Request, piece: bytes) -> bool:
        if request.is_over or self._transport.is_closing() or request.method == b"HEAD":
            return False
        if piece:  # an empty chunk would end the response
            self.output.write(b"%x\r\n%b\r\n" % (len(piece), piece) if self._is_chunked else piece)
        return not self.output.is_full

    def end_stream(self, request: Request) -> None:
        if request is self._incoming:
            self._stop_reading()
        if not request.is_over:
            is_chunked = self._is_chunked and request.method != b"HEAD"
            request.on_disconnect, request.on_drain, request.response = None, None, b"0\r\n\r\n" if is_chunked else b""
            self._streaming = self._prefix_sent = self.may_stream = None
            self._flush()

    def hand_over(self, protocol: asyncio.BaseProtocol, head: bytes) -> None:
        """Send the head of a 101, and give the transport away. Raises DecodeError."""
        is_busy = self._incoming is not None or len(self._in_flight) != 1 or self.output.is_full
        if is_busy or self._is_closing or self._transport.is_closing():
            raise DecodeError("the handshake was not alone on its connection: send nothing more until its response")
        self._in_flight[0].response = b""
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        self._transport.write(head)
        self.connection_lost(None)

    def hold(self, request: Request, size: int) -> None:
        """Count more bytes for a request, until its response is sent."""
        if self._in_flight or self._incoming:  # else the client has left
            request.size += size
            request.account.add(size)

    def charge_output(self, request: Request) -> None:
        """What waits for the client counts among the responses of this request's app or model."""
        self.output.charge(request.account.share.responses, is_keyless=request.is_public)

    def _flush(self) -> None:
        in_flight, output = self._in_flight, self.output
        was_full = len(in_flight) >= config.IN_FLIGHT_MAX
        while in_flight and not output.is_full:
            request = in_flight[0]
            if (response := request.response) is None:
                break
            in_flight.popleft()
            if len(response) > PIECE_BYTES:
                request.response = b""
                self.charge_output(request)
                output.write(response)
            elif response:
                self._transport.write(response)
            if output.reserved:
                output.reserve(0)
            if request.size:
                request.account.free(request.size)
        if not in_flight:
            self._since = self.site.now
            if self._owes_continue:
                self._send_continue()
            if self._is_closing:
                self._close()
        elif self._deferred:
            asyncio.get_running_loop().call_soon(self._handle_deferred)
        if was_full:
            self._update_reading()

    def fail(self, error: IdunnoError) -> None:
        """Refuse the incoming request, and accept no others."""
        request = self._stop_reading()
        if FOR_APP in request.headers and request.on_disconnect is not None:  # rule 6
            request.on_disconnect()
        self._deferred.pop(request, None)
        return request.break_stream() if request is self._streaming else request.refuse(error)

    def _cut_off_incoming(self) -> Request:
        """The incoming request, whose body will never be complete, becomes the last in flight."""
        request, self._incoming = self._incoming or Request(self, self.site.memory.common.small), None
        self._end_intake()
        if request.upload is not None:
            request.upload.end(is_complete=False)
        if request not in self._in_flight:
            self._in_flight.append(request)
        return request

    def _end_intake(self) -> None:
        intake, self._intake = self._intake, None
        if intake is not None:
            intake.end()
            self._update_reading()

    def _stop_reading(self) -> Request:
        """Discard whatever else arrives. Returns the incoming request, which is the last one."""
        request = self._cut_off_incoming()
        self._has_unread_upload = request.upload is not None and FOR_APP in request.headers
        self._body_parts = []
        self._is_upload_full = self._owes_continue = False
        self._is_closing = self._has_unread = True
        self._update_reading()
        return request

    def _on_parse_error(self, error: httptools.HttpParserError) -> None:
        if self._is_closing:  # it came after the last request
            self._has_unread = True
        else:
            self.fail(DecodeError(f"this is not an HTTP/1.1 request: {error}"))

    def _send_continue(self) -> None:
        """Send 100 Continue when it is this request's turn."""
        is_first = not self._in_flight or self._in_flight[0] is self._incoming
        if is_first and not self._waits_for_room and self._incoming is not None:
            self._owes_continue = False
            self.output.write(CONTINUE)

    # -- flow control and closing ------------------------------------------------------------------

    @property
    def _waits_for_room(self) -> bool:
        return self._is_upload_full or (self._intake is not None and self._intake.is_waiting)

    def on_room(self) -> None:
        """The incoming body has got room in memory, or has begun to wait for it."""
        if self._owes_continue:
            self._send_continue()
        self._update_reading()

    def _on_upload_full(self, is_full: bool) -> None:
        self._is_upload_full = is_full
        self._update_reading()

    def _update_reading(self) -> None:
        """Pause or resume reading."""
        is_busy = self._waits_for_room or self.output.is_full or len(self._in_flight) >= config.IN_FLIGHT_MAX
        should_read = not self._is_half_closed and (not is_busy or self._is_closing)
        if should_read is not self._is_reading and not self._transport.is_closing():
            self._is_reading = should_read
            if should_read:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def _close(self) -> None:
        if self._is_half_closed or not self._has_unread:
            self.output.close()
        elif not self._has_unread_upload:
            self.output.close(config.LINGER_S)
        elif self._transport.can_write_eof():  # after the close of TLS, the client could send no more
            self.output.close(config.UPLOAD_LINGER_S)

    def refusal(self, error: IdunnoError) -> tuple[int, bytes, bytes]:
        """Status, body and type of the response to a refused request."""
        return self.site.refusal(error)

    def shut_down(self) -> None:
        """The server stops: serve what has begun to arrive, then close."""
        if self._incoming is None and not self._is_closing:
            self._is_closing = True
            if not self._in_flight:
                self._close()

    def abort(self) -> None:
        self.output.drop()

    @property
    def is_transferring(self) -> bool:
        return self._intake is not None or self.output.is_sending

    def _may_go_on(self, streaming: Request) -> bool:
        """Any stream ends with its key."""
        if streaming.key is not None and not self.site.is_key_valid(streaming.key):
            return False
        return self.may_stream is None or self.may_stream()

    def check_timeouts(self) -> None:
        """Close the connection of a slow or idle client. Called periodically."""
        if self._streaming is not None and not self._may_go_on(self._streaming):
            return self.abort()
        output = self.output
        is_unwatched = self._is_half_closed or not self._is_reading
        output.check(is_due=is_unwatched or self._since >= output.delivery.checked_at)
        if self._in_flight and not self._has_keepalive:
            self._has_keepalive = True
            keep_alive(self._transport)
        if self._incoming is not None:
            self._check_incoming()
        elif not self._in_flight and not output.is_sending:
            idle_s = self.site.now - max(self._since, output.delivery.since)
            if idle_s > (config.UPLOAD_LINGER_S if self._has_unread_upload else config.IDLE_S):
                output.close()
        return None

    def _check_incoming(self) -> None:
        is_read = self._is_reading and not self._owes_continue
        if self._transport.is_closing():
            return
        if self._intake is not None:
            self._intake.check(self._body_bytes, is_read=is_read)
        elif not is_read:
            self._since = self.site.now
        elif self.site.now - self._since > config.SLOW_S:
            self.fail(TooSlow(f"the request did not arrive within {config.SLOW_S:g} s"))


def _body_too_large() -> TooLarge:
    return TooLarge(
        f"the body has more than {config.BODY_BYTES_MAX >> 20} MiB: use `idunno infer`, which takes files of any size"
    )
