"""A client of HTTP/2 at a gateway without a network. The test takes the place of the app."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

import h2.config
import h2.connection
import h2.events
from h2.settings import SettingCodes

from idunno.gateway.control.messages import AppHost
from idunno.gateway.http2.pages import PageConnection
from idunno.gateway.inference.core.request import Chunk
from idunno.gateway.inference.core.web_calls import WebResponse
from tests.unit.gateway.protocols.web.front import DOMAIN_PORT, KEY, Front, with_domain
from tests.unit.gateway.transport import Transport

PUBLIC, PRIVATE, BEARER = "open.ml.test", "shop.ml.test", ("authorization", f"Bearer {KEY}")


@dataclass
class Reply:
    """What has arrived on one stream."""

    number: int
    statuses: list[int] = field(default_factory=list)
    headers: list[tuple[bytes, bytes]] = field(default_factory=list)
    body: bytearray = field(default_factory=bytearray)
    has_ended: bool = False
    reset: str = ""

    @property
    def outcome(self):
        return self.reset if not self.has_ended else self.statuses[-1]


class Link(Transport):
    """Its buffer is full with `room` bytes."""

    def __init__(self, protocol):
        super().__init__()
        self.protocol, self.room, self.is_full = protocol, 1 << 30, False

    def write(self, data):
        super().write(data)
        if len(self.written) > self.room and not self.is_full:
            self.is_full = True
            self.protocol.pause_writing()

    def get_write_buffer_size(self):
        return len(self.written)

    def can_write_eof(self):
        return False  # as with TLS

    def take(self):
        data, self.written = bytes(self.written), bytearray()
        if self.is_full:
            self.is_full = False
            self.protocol.resume_writing()
        return data


class Http2(h2.connection.H2Connection):
    """It sends any header, and goes on after a GOAWAY."""

    def __init__(self):
        super().__init__(h2.config.H2Configuration(validate_outbound_headers=False, normalize_outbound_headers=False))
        self.decoder.max_header_list_size = 1 << 20
        self.last_streams, self.error = [], 0

    def _receive_goaway_frame(self, frame):
        self.last_streams.append(frame.last_stream_id)
        self.error = frame.error_code
        return [], []


class Browser:
    def __init__(self):
        self.front = with_domain(Front(DOMAIN_PORT, ()))
        self.front.assign({PUBLIC: AppHost("shop", is_public=True)})
        self.site, self.server, self.h2 = self.front.site, PageConnection(self.front.site), Http2()
        self.link = Link(self.server)
        self.calls, self.replies, self.frames = [], {}, []  # `frames`: the stream of each DATA
        self.unread = set()  # the streams that get no more window
        self.server.connection_made(self.link)
        self.h2.initiate_connection()
        self.exchange()

    def start(self, *headers, method="GET", path="/", host=PUBLIC, ends=True):
        """A request, which the next `exchange` sends."""
        number = self.h2.get_next_available_stream_id()
        first = [(":method", method), (":scheme", "https"), (":authority", host), (":path", path)]
        self.h2.send_headers(number, [pair for pair in first if pair[1]] + list(headers), end_stream=ends)
        self.replies[number] = Reply(number)
        return self.replies[number]

    def ask(self, *headers, **options):
        reply = self.start(*headers, **options)
        self.exchange()
        return reply

    def post(self, size, *headers, host=PUBLIC):
        """The head of a request with a body."""
        length = [] if size is None else [("content-length", str(size))]
        return self.ask(*length, *headers, method="POST", host=host, ends=False)

    def upload(self, reply, data, *, ends=True):
        """Send as much as the windows allow. Returns the rest."""
        rest = memoryview(data)
        while rest and (room := min(self.h2.local_flow_control_window(reply.number), 16_384)):
            self.h2.send_data(reply.number, bytes(rest[:room]))
            rest = rest[room:]
            self.exchange()
        if ends and not rest:
            self.h2.end_stream(reply.number)
            self.exchange()
        return bytes(rest)

    def send(self, data=b""):
        """Send the pending frames and `data`, and read nothing."""
        if (data := self.h2.data_to_send() + data) and not self.link.closed:
            self.server.data_received(data)

    def read(self):
        for event in self.h2.receive_data(self.link.take()):
            reply = self.replies.get(getattr(event, "stream_id", 0))
            if isinstance(event, h2.events.ResponseReceived | h2.events.InformationalResponseReceived):
                (_, status), *reply.headers = event.headers
                reply.statuses.append(int(status))
            elif isinstance(event, h2.events.DataReceived) and event.data:
                self._on_data(reply, event.data)
            elif isinstance(event, h2.events.StreamEnded):
                reply.has_ended = True
            elif isinstance(event, h2.events.StreamReset):
                reply.reset = event.error_code.name

    def _on_data(self, reply, data):
        """The most talkative client: two updates for each frame."""
        reply.body += data
        self.frames.append(reply.number)
        self.h2.increment_flow_control_window(len(data))
        if reply.number not in self.unread and self.is_open(reply):
            self.h2.increment_flow_control_window(len(data), reply.number)

    def is_open(self, reply):
        return reply.number in self.h2.streams and self.h2.streams[reply.number].open

    def exchange(self):
        self.send()
        while self.link.written:
            self.read()
            self.send()

    def set_window(self, size):
        self.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: size})
        self.exchange()

    async def wait(self, seconds, *, reads=True):
        for _ in range(int(seconds)):
            self.site.now += 1
            self.server.check_timeouts()
            if reads:
                self.exchange()
        await asyncio.sleep(0)

    async def is_clean(self):
        """Whether nothing is left of any stream, though the connection goes on."""
        await asyncio.sleep(0)
        return not (self.server.streams or self.site.memory.used or self.link.closed)

    async def leave(self):
        self.link.closed = True
        self.server.connection_lost(None)
        await asyncio.sleep(0)


def respond(call, body=b"", *headers, status=200):
    call.finish(WebResponse(version=1, status=status, headers=list(headers), body=body))


def begin(call, *headers):
    """The head of a response in pieces."""
    call._on_head(WebResponse(version=1, status=200, headers=list(headers), body=b"", is_last=False))


def end(call):
    call.finish(Chunk(1))
