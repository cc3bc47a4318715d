"""The connection between a sender and a receiver, and what travels on it.

It is TLS 1.3 with a key that the two nodes have made for this one stream, so neither helper has a
node's key. TLS works on memory, since a batch then takes one system call at each end.
"""

from __future__ import annotations

import socket
import ssl
import struct
import time
from collections.abc import Buffer
from contextlib import suppress
from functools import partial
from typing import Final

from idunno.sandbox.secondary.records import RECORD_BYTES_MAX

BATCH: Final = struct.Struct("<I?")
"""From the sender, before records: their length, and whether to apply them and those that are
spooled. That is so at the end of a transaction, and always during the fill."""
BATCH_BYTES: Final = 256 * 1024
"""As soon as this much has gathered, it is sent."""
BATCH_BYTES_MAX: Final = BATCH_BYTES + RECORD_BYTES_MAX

# The receiver's responses are single bytes.
ACKNOWLEDGED: Final = 0
"""It has the next batch, and has applied or spooled it."""
BUSY: Final = 1
"""It has applied another part of a large transaction."""
FULL: Final = 2
FAILED: Final = 3
"""After these two, it is not whole any more."""

now_ns: Final = partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)
"""The clock of leases."""

_IDENTITY: Final = "idunno secondary"
_TLS_RECORD_BYTES: Final = 16 * 1024


class Link:
    """Never blocks. All methods raise OSError, and then the link is useless."""

    def __init__(self, connected: socket.socket, key: bytes, *, is_sender: bool) -> None:
        connected.setblocking(False)
        if connected.family != socket.AF_UNIX:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.received = bytearray()  # the caller deletes what it has used
        self.unsent = bytearray()  # while it has any, call `flush` whenever the socket is writable
        self.socket, self._buffer = connected, memoryview(bytearray(BATCH_BYTES))
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = _context(key, is_sender).wrap_bio(self._incoming, self._outgoing, server_side=not is_sender)
        self._early: bytearray | None = bytearray()  # what awaits the end of the handshake
        self._shake_hands()

    def send(self, data: Buffer) -> None:
        if self._early is not None:
            self._early += data
            return
        rest = memoryview(data)
        while (count := self._tls.write(rest)) < len(rest):
            rest = rest[count:]
        self._send_encrypted()

    def flush(self) -> None:
        with suppress(BlockingIOError):
            del self.unsent[: self.socket.send(self.unsent)]

    def receive(self) -> None:
        """Add what has arrived to `received`, up to about BATCH_BYTES."""
        try:
            count = self.socket.recv_into(self._buffer)
        except BlockingIOError:
            return
        if not count:
            raise ConnectionResetError("the connection has ended")
        self._incoming.write(self._buffer[:count])
        if self._early is not None and not self._shake_hands():
            return
        try:
            while self._incoming.pending:
                if not (data := self._tls.read(_TLS_RECORD_BYTES)):
                    raise ConnectionResetError("the connection has ended")
                self.received += data
        except ssl.SSLWantReadError:
            return  # TLS keeps the start of its next record

    def _shake_hands(self) -> bool:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._send_encrypted()
            return False
        self._send_encrypted()
        early, self._early = self._early, None
        if early:
            self.send(early)
        return True

    def _send_encrypted(self) -> None:
        data = self._outgoing.read()
        if self.unsent or not data:
            self.unsent += data
            return
        try:
            count = self.socket.send(data)
        except BlockingIOError:
            count = 0
        if count < len(data):
            self.unsent += memoryview(data)[count:]


def _context(key: bytes, is_sender: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT if is_sender else ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    if is_sender:
        # Certificates are still verified, and none is trusted. So only the key proves the peer.
        context.check_hostname = False
        context.set_psk_client_callback(lambda hint: (_IDENTITY, key))
    else:
        context.num_tickets = 0
        context.set_psk_server_callback(lambda identity: key if identity == _IDENTITY else b"")
    return context
