# A transport without a network, which keeps what a connection does.
from __future__ import annotations

import asyncio

from idunno.gateway.http.connection import Connection
from idunno.gateway.http.memory import Memory
from idunno.gateway.http.request import Request
from idunno.gateway.http.site import Site


class Transport(asyncio.Transport):
    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 40_000), "sockname": ("127.0.0.1", 8000)})
        self.written = bytearray()
        self.is_reading = True
        self.ended = False  # its sending side
        self.closed = False
        self.buffered = 0

    def write(self, data: bytes) -> None:
        assert not self.closed, "written after the end"
        self.written += data

    def get_write_buffer_size(self) -> int:
        return self.buffered

    def pause_reading(self) -> None:
        assert self.is_reading
        self.is_reading = False

    def resume_reading(self) -> None:
        assert not self.is_reading
        self.is_reading = True

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.ended = True

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        self.closed = True

    abort = close


class Client:
    """A connection of `site` with its transport, from the client's side."""

    def __init__(self, site: Site) -> None:
        self.transport = Transport()
        self.connection = Connection(site)
        self.connection.connection_made(self.transport)

    def send(self, data: bytes) -> None:
        """As the loop does: nothing is delivered that is not read."""
        if not self.transport.closed:
            self.connection.data_received(data)

    def leave(self) -> None:
        self.transport.closed = True
        self.connection.connection_lost(None)

    def half_close(self) -> None:
        if not self.connection.eof_received():
            self.transport.close()

    def answers(self) -> list[tuple[int, dict[str, str], bytes]]:
        """Status, headers and body of each answer so far."""
        found, rest = [], bytes(self.transport.written)
        while rest:
            head, _, rest = rest.partition(b"\r\n\r\n")
            first, *lines = head.decode().split("\r\n")
            headers = dict(line.split(": ", 1) for line in lines)
            size = int(headers.get("content-length", 0))
            found.append((int(first.split()[1]), headers, rest[:size]))
            rest = rest[size:]
        return found


def one_request(head: bytes, upload_path: bytes | None = None) -> tuple[Client, Request]:
    """A client that has sent `head`, and its request, which the test answers."""
    requests: list[Request] = []
    site = Site(lambda _: requests.append, Memory(1 << 30))
    site.connections_max, site.upload_path = 1, upload_path
    client = Client(site)
    client.send(head)
    return client, requests[0]
