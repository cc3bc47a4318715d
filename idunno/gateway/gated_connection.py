"""A connection from an app whose volume may have a secondary (decision 126)."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from typing import Any, cast

from idunno.ipc.gate import GateQueue


class ConnectionGate:
    """The gate for the connections of one app."""

    def __init__(self, link: socket.socket) -> None:
        self.queue = GateQueue(asyncio.get_running_loop(), link, GatedConnection.on_released, self._on_lost)

    @staticmethod
    def _on_lost(connections: Sequence[GatedConnection]) -> None:
        for connection in connections:
            connection.abort()


class GatedConnection(asyncio.Protocol):
    """Stands between a transport and its protocol, for which it is the transport. What arrives
    waits at the gate, and nothing more is read meanwhile."""

    def __init__(self, gate: ConnectionGate, protocol: asyncio.BaseProtocol) -> None:
        self._gate, self._protocol = gate.queue, protocol
        self._transport = cast(asyncio.Transport, None)  # until connection_made
        self._unread = b""  # by the protocol
        self._is_held = self._is_paused = False

    def on_released(self) -> None:
        self._is_held = False
        self._feed()

    def _feed(self) -> None:
        while self._unread and not (self._is_held or self._is_paused or self._transport.is_closing()):
            data, protocol = self._unread, self._protocol
            if isinstance(protocol, asyncio.BufferedProtocol):
                buffer = memoryview(protocol.get_buffer(len(data)))
                size = min(len(buffer), len(data))
                buffer[:size], self._unread = data[:size], data[size:]
                protocol.buffer_updated(size)
            else:
                self._unread = b""
                cast(asyncio.Protocol, protocol).data_received(data)
        if self._transport.is_closing():
            return
        if self._unread or self._is_paused:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    # -- called by the transport -------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._protocol.connection_made(cast(asyncio.Transport, self))

    def data_received(self, data: bytes) -> None:
        self._unread = data
        if not self._gate.is_clear():
            self._is_held = True
            self._gate.put(self)
        self._feed()

    def eof_received(self) -> bool | None:
        return cast(asyncio.Protocol, self._protocol).eof_received()

    def connection_lost(self, error: Exception | None) -> None:
        self._unread = b""
        self._protocol.connection_lost(error)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    # -- called by the protocol --------------------------------------------------------------------

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def pause_reading(self) -> None:
        self._is_paused = True
        self._transport.pause_reading()

    def resume_reading(self) -> None:
        if self._is_paused:
            self._is_paused = False
            asyncio.get_running_loop().call_soon(self._feed)  # a transport never calls back at once

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)
