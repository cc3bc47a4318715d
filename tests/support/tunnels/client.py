"""A blocking client of WebSockets and large uploads, for servers on loopback."""

from __future__ import annotations

import http.client
import socket
import ssl
import zlib
from collections.abc import Iterator

HANDSHAKE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
}
WAIT_S = 60
MIB = 1024 * 1024


class Wire:
    """A connection on which the head of one request has been sent."""

    def __init__(self, port: int, line: str, headers: dict[str, str], tls: ssl.SSLContext | None = None) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), WAIT_S)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.file = self.socket.makefile("rb")
        lines = [f"{name}: {value}" for name, value in ({"Host": f"localhost:{port}"} | headers).items()]
        self.socket.sendall("\r\n".join([f"{line} HTTP/1.1", *lines, "", ""]).encode())

    def __enter__(self):
        return self

    def __exit__(self, *_: object) -> None:
        self.file.close()
        self.socket.close()

    def response(self) -> tuple[int, str]:
        status = int(self.file.readline().split()[1])
        self.headers = http.client.parse_headers(self.file)
        return status, self.file.read(int(self.headers.get("content-length", 0))).decode()

    def has_ended(self) -> bool:
        """Waits for the next byte."""
        try:
            return not self.file.read(1)
        except ConnectionError:
            return True


class WebSocket(Wire):
    def __init__(self, port: int, path: str, tls: ssl.SSLContext | None = None, **headers: str) -> None:
        super().__init__(port, f"GET {path}", HANDSHAKE | headers, tls)
        self.status, self.text = self.response()

    def echo(self, message: bytes) -> bytes:
        """Send a message of up to 125 bytes, and return the next one."""
        self.socket.sendall(bytes([0x82, 0x80 | len(message), 0, 0, 0, 0]) + message)
        return self.file.read(self.file.read(2)[1])


def pieces(mib: int) -> Iterator[bytes]:
    return (number.to_bytes(4) * (MIB // 4) for number in range(mib))


def checksum(mib: int) -> str:
    value = 0
    for piece in pieces(mib):
        value = zlib.crc32(piece, value)
    return str(value)


def upload(port: int, path: str, mib: int, *, is_chunked=False, tls=None, **headers: str) -> tuple[int, str]:
    framing = {"Transfer-Encoding": "chunked"} if is_chunked else {"Content-Length": str(mib * MIB)}
    with Wire(port, f"POST {path}", framing | headers, tls) as wire:
        if "Expect" in headers and (early := wire.response())[0] != 100:
            return early
        for piece in pieces(mib):
            wire.socket.sendall(b"%x\r\n%b\r\n" % (len(piece), piece) if is_chunked else piece)
        if is_chunked:
            wire.socket.sendall(b"0\r\n\r\n")
        return wire.response()
