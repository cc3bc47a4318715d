"""The runner's side of tunnels (ipc/tunnels.py): large uploads, and WebSockets.

Rule 1: both begin as calls, and their responses are those of any call.
Rule 2: after its 101, a WebSocket is no call: it has no timeout, and takes no request's place.
"""

from __future__ import annotations

import asyncio
import math
import socket
import time
from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

from idunno.base.errors import Exhausted
from idunno.base.sockets.websockets import CLOSE_FOR_APP
from idunno.ipc.inference import TunnelFrame
from idunno.ipc.tunnels import LINK_S, READ_BYTES, TUNNELS_MAX, Flow, Receiver, Splice, Tunnels
from idunno.models.hosted.web import WebRequest
from idunno.runner.interface.web import UPGRADE, Message
from idunno.runner.web.call import AppCall

UNCLAIMED_S: Final = 2 * LINK_S
"""How long an accepted WebSocket waits for its gateway."""
_PLURALS: Final = {"socket": "WebSockets", "upload": "large uploads"}
OnProgress: TypeAlias = Callable[[AppCall, bool], None]


class AppTunnels(Tunnels):
    """The tunnels of a process. `timeout_s`: that of a handler."""

    def __init__(self, write: Receiver, timeout_s: float) -> None:
        super().__init__(write)
        self.timeout_s, self.buffer = timeout_s, memoryview(bytearray(READ_BYTES))
        self.counts = dict.fromkeys(TUNNELS_MAX, 0)  # with those that are opening or closing
        self.unclaimed: dict[int, Receiver] = {}  # no gateway has opened these yet

    def new_call(self, number: int, request: WebRequest, on_progress: OnProgress) -> AppCall:
        """Raises Exhausted."""
        kind = request.tunnel
        if self.counts[kind] >= TUNNELS_MAX[kind]:
            raise Exhausted(f"the app's process has {TUNNELS_MAX[kind]:,} {_PLURALS[kind]} already: try again later")
        return (SocketCall if kind == "socket" else UploadCall)(self, number, request, on_progress)

    def deliver(self, frame: TunnelFrame, data: bytes = b"") -> None:
        if frame.kind == "reset":
            self.on_lost()
        elif frame.tunnel in self.unclaimed:
            self.receivers[frame.tunnel] = self.unclaimed.pop(frame.tunnel)
        elif frame.kind == "socket":  # too late. An upload's call tells why it has ended.
            self._write(TunnelFrame(frame.tunnel, "abort"), b"")
        super().deliver(frame, data)

    def forget(self, tunnel: int) -> None:
        super().forget(tunnel)
        self.unclaimed.pop(tunnel, None)


class TunnelCall(AppCall):
    """A call that counts among the tunnels until it is closed."""

    def __init__(self, tunnels: AppTunnels, number: int, request: WebRequest, on_progress: OnProgress) -> None:
        super().__init__(number, request, b"", False, on_progress)
        self._tunnels, self._flow = tunnels, Flow(number, request.tunnel, tunnels.send)
        tunnels.counts[request.tunnel] += 1

    def close(self, cancel_s: float) -> None:
        super().close(cancel_s)
        self._tunnels.counts[self.request.tunnel] -= 1


class UploadCall(TunnelCall):
    """A call whose body arrives in pieces. The handler's timeout begins again with each."""

    def __init__(self, tunnels: AppTunnels, number: int, request: WebRequest, on_progress: OnProgress) -> None:
        super().__init__(tunnels, number, request, on_progress)
        self._pieces: deque[bytes] = deque()  # at most a window; an empty one is the end
        tunnels.unclaimed[number] = self._on_frame

    def close(self, cancel_s: float) -> None:
        super().close(cancel_s)
        self._tunnels.forget(self.number)
        self._cut_off()

    async def receive(self) -> Message:
        if self._is_read:
            return await super().receive()
        while not self._pieces:
            self.cancel_s = math.inf  # the gateway times the client
            self._changed.clear()
            await self._changed.wait()
        if not self.status:
            self.cancel_s = time.monotonic() + self._tunnels.timeout_s
        piece = self._pieces.popleft()
        self._is_read = not piece
        self._flow.owe(piece)
        self._flow.return_credit()
        return {"type": "http.request", "body": piece, "more_body": bool(piece)}

    def _on_frame(self, frame: TunnelFrame, data: bytes) -> None:
        if data or frame.kind == "end":
            self._pieces.append(data)
            self._changed.set()
        elif frame.kind == "abort":
            self._cut_off()

    def _cut_off(self) -> None:
        """The app's connection closes, so that it cannot take a part of the body for all."""
        if not self._is_read:
            asyncio.get_running_loop().call_soon(self.task.cancel)  # by then it has begun


class SocketCall(TunnelCall):
    """A WebSocket's handshake."""

    async def send(self, message: Message) -> None:
        if message["type"] != UPGRADE:
            await super().send(message)
        elif self._is_closed:
            message["socket"].close()
        else:
            AppSocket(self._tunnels, self._flow, message["socket"], message["received"])
            self.status, self.headers, self._has_ended = 101, message["headers"], True
            self._on_progress(self, False)


class AppSocket(Splice):
    """A connection on which the app has accepted a WebSocket. It is not read until a gateway opens
    the tunnel. `received`: what came with the 101."""

    def __init__(self, tunnels: AppTunnels, flow: Flow, connected: socket.socket, received: bytes) -> None:
        super().__init__(flow, tunnels.buffer, CLOSE_FOR_APP)
        self._tunnels, self._socket, self._received = tunnels, connected, received
        self._early: list[tuple[TunnelFrame, bytes]] | None = []  # until there is a transport
        self._expiry = asyncio.get_running_loop().call_later(UNCLAIMED_S, self._give_up)
        tunnels.counts["socket"] += 1
        tunnels.unclaimed[flow.tunnel] = self.on_frame

    def on_frame(self, frame: TunnelFrame, data: bytes) -> None:
        if self._early is None:
            super().on_frame(frame, data)
        elif frame.kind == "socket":
            self._expiry.cancel()
            self._starting = asyncio.create_task(self._start())
        else:
            self._early.append((frame, data))

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        self._tunnels.counts["socket"] -= 1

    async def _start(self) -> None:
        if self._received:
            self._flow.send(self._received)
            self._received = b""
        try:
            await asyncio.get_running_loop().create_connection(lambda: self, sock=self._socket)
        except OSError:
            self._give_up()
            return
        early, self._early = self._early, None
        for frame, data in early or ():
            self.on_frame(frame, data)

    def _give_up(self) -> None:
        self._socket.close()
        self.connection_lost(None)
        self._tunnels.forget(self._flow.tunnel)
