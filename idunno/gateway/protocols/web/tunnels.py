"""WebSockets and large uploads, at the gateway of their client (ipc/tunnels.py).

Rule 1: both are web calls. An upload's tunnel opens once a process has the call, and a WebSocket's
        after the app's 101. Any other response is passed on as usual.
Rule 2: `check` raises IdunnoError once the caller may no longer use the app. That ends the tunnel.
"""

from __future__ import annotations

import asyncio
import math
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from idunno.base.errors import DeadlineExceeded, Exhausted, IdunnoError, NotReady
from idunno.base.sockets.delivery import keep_alive
from idunno.base.sockets.websockets import CLOSE_FOR_CLIENT
from idunno.base.tasks import begin, is_set_within
from idunno.gateway.http.request import Request
from idunno.gateway.http.site import Site
from idunno.gateway.http.uploads import BUFFER_BYTES, Upload
from idunno.gateway.inference.core.request import Outputs, Pin
from idunno.gateway.inference.core.web_calls import AppLost, WebCall, WebResponse
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.gateway.inference.web import WebClientRequest
from idunno.gateway.protocols.web.core.headers import for_upgraded_client
from idunno.gateway.protocols.web.exchange import CheckAccess, Exchange
from idunno.ipc.inference import TunnelFrame
from idunno.ipc.tunnels import LINK_S, PIECE_BYTES, READ_BYTES, STALLED_S, Flow, Splice, Tunnels

SOCKETS_MAX: Final = 8_192
"""At one address. They also leave half of its connections to other requests."""
_BUFFER: Final = memoryview(bytearray(READ_BYTES))


class TunnelExchange(Exchange):
    """An exchange with a task, which ends with it."""

    def __init__(
        self, service: InferenceService, request: Request, endpoint: ModelEndpoint, check: CheckAccess
    ) -> None:
        super().__init__(service, request, endpoint, check)
        self._check = partial(check, self.model, request.key)
        self._task: asyncio.Task[None] | None = None

    def cancel(self) -> None:
        self._end_task()
        super().cancel()

    def respond(self, outputs: Outputs) -> None:
        self._end_task()
        super().respond(outputs)

    def refuse(self, error: IdunnoError) -> None:
        self._end_task()
        super().refuse(error)

    def _end_task(self) -> None:
        task, self._task = self._task, None
        if task is not None:
            task.cancel()


class UploadExchange(TunnelExchange):
    """A request whose body streams. The timeout for its response begins again with each piece."""

    _is_sent = False

    @staticmethod
    def check_room(request: Request) -> None:
        """Raises Exhausted."""
        if not request.account.make_room(0, request.size):
            raise Exhausted("too many request bytes are in flight for another large upload: try again later")

    def on_pinned(self, call: WebCall, pin: Pin) -> None:
        self.deadline += LINK_S
        self._task = begin(self._run(call, pin), "upload")

    def cancel(self) -> None:
        if not self._is_sent:
            self.started = self.service.clock()  # the client has not waited for the app
        super().cancel()

    async def _run(self, call: WebCall, pin: Pin) -> None:
        assert self._request.upload is not None
        try:
            tunnels = await self.service.backend.tunnels_to(pin)
            writer = _Writer(tunnels, TunnelFrame(call.id, "upload", process=pin.process))
            try:
                await self._send_body(self._request.upload, writer)
            finally:
                writer.flow.close(is_complete=self._is_sent)
        except IdunnoError as error:
            call.finish(error)

    async def _send_body(self, upload: Upload, writer: _Writer) -> None:
        """Raises IdunnoError."""
        while piece := await self._read(upload):
            await writer.write(piece)
        self._is_sent = True

    async def _read(self, upload: Upload) -> bytes:
        request, clock, timeout_s = self._request, self.service.clock, self.endpoint.deadline_s
        self.deadline = math.inf  # its connection times the client
        piece = await upload.read(PIECE_BYTES)
        self.started, self.deadline = clock(), clock() + timeout_s  # as for a buffered body
        self._check()
        if (surplus := min(len(piece), request.size - BUFFER_BYTES)) > 0:  # a chunked body's buffered start
            request.size -= surplus
            request.account.free(surplus)
        return piece


class _Writer:
    """The sending side of an upload's tunnel, which it opens."""

    def __init__(self, tunnels: Tunnels, first: TunnelFrame) -> None:
        self.flow = Flow(first.tunnel, first.kind, tunnels.send)
        self._changed, self._is_lost = asyncio.Event(), False
        tunnels.open(first, self._on_frame)

    async def write(self, piece: bytes) -> None:
        """Returns when there is room for the next. Raises AppLost, DeadlineExceeded."""
        self.flow.send(piece)
        while self.flow.credit <= 0 and not self._is_lost:
            self._changed.clear()
            if not await is_set_within(self._changed, STALLED_S):
                raise DeadlineExceeded(f"the app has read nothing of the body for {STALLED_S:g} s")
        if self._is_lost:
            raise AppLost("the app's process, or the link to its node, has ended during the upload")

    def _on_frame(self, frame: TunnelFrame, data: bytes) -> None:
        self.flow.credit += frame.credit
        self._is_lost = frame.is_last
        self._changed.set()


class SocketExchange(TunnelExchange):
    """A WebSocket's handshake. It is recorded as a request that ends with the 101."""

    _is_upgraded = False

    @staticmethod
    def check_room(request: Request) -> None:
        """Raises Exhausted, NotReady."""
        site = request.connection.site
        if request.server_is_stopping:
            raise NotReady("this node is stopping: use another one")
        if site.sockets >= min(SOCKETS_MAX, site.connections_max // 2):
            raise Exhausted(f"this address has {site.sockets:,} WebSockets already: try again later, or another node")

    def done(self, outputs: Outputs) -> None:
        if isinstance(outputs, WebResponse) and outputs.status == 101:
            assert isinstance(self.operation, WebCall)
            self._task = begin(self._upgrade(self.operation.id, outputs), "WebSocket handshake")
        else:
            super().done(outputs)

    def respond(self, outputs: Outputs) -> None:
        if not self._is_upgraded:
            super().respond(outputs)

    async def _upgrade(self, number: int, response: WebResponse) -> None:
        assert self.trip is not None
        request, pin = self._request, Pin(self.trip.worker, self.trip.process)
        try:
            head = for_upgraded_client(response.headers, self._root, request.headers[b"sec-websocket-key"])
            tunnels = await self.service.backend.tunnels_to(pin)
            self.check_room(request)
            self._check()
            client = ClientSocket(request.connection.site, Flow(number, "socket", tunnels.send), self._check)
            request.connection.hand_over(client, head)
        except IdunnoError as error:
            self.failed(error)
        else:
            tunnels.open(TunnelFrame(number, "socket", process=pin.process), client.on_frame)
            self._is_upgraded, self._task = True, None
            WebClientRequest.done(self, response)


class ClientSocket(Splice):
    """A client's WebSocket. Its server checks and closes it like any connection."""

    def __init__(self, site: Site, flow: Flow, check: Callable[[], None]) -> None:
        super().__init__(flow, _BUFFER, CLOSE_FOR_CLIENT)
        self._site, self._check = site, check
        self._tls: ssl.SSLObject | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._tls = transport.get_extra_info("ssl_object")
        self._site.connections.add(self)
        self._site.sockets += 1
        keep_alive(transport)  # an idle socket has no timeout

    def connection_lost(self, error: Exception | None) -> None:
        self._pass_unread()
        super().connection_lost(error)
        self._site.sockets -= 1
        self._site.remove(self)

    def check_timeouts(self) -> None:
        try:
            self._check()
        except IdunnoError:
            self.abort()

    def _pass_unread(self) -> None:
        """While reading is paused, uvloop's TLS takes up to 512 KiB more, and would drop them when
        the client closes. They overdraw the tunnel's window, once."""
        tls, self._tls, unread = self._tls, None, bytearray()
        with suppress(ssl.SSLError):  # nothing more is whole
            while tls is not None and (record := tls.read(READ_BYTES)):
                unread += record
        for start in range(0, len(unread), PIECE_BYTES):
            self._flow.send(bytes(unread[start : start + PIECE_BYTES]))
