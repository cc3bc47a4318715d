"""A name server and an HTTPS server, for a test that has its own network and mount namespaces."""

from __future__ import annotations

import socketserver
import ssl
import struct
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

HOST = "features.test"


def _response(query):
    """HOST is 127.0.0.1, and no other name exists."""
    is_known = query[12:-4] == b"\x08features\x04test\0"
    has_address = is_known and query[-4:-2] == b"\0\1"
    head = query[:2] + struct.pack(">5H", 0x8180 if is_known else 0x8183, 1, has_address, 0, 0)
    return head + query[12:] + struct.pack(">3HIH4B", 0xC00C, 1, 1, 60, 4, 127, 0, 0, 1) * has_address


class _OverUdp(socketserver.DatagramRequestHandler):
    def handle(self):
        self.wfile.write(_response(self.packet))


class _Truncating(socketserver.DatagramRequestHandler):
    def handle(self):
        self.wfile.write(self.packet[:2] + b"\x83\x80" + self.packet[4:])


class _Lossy(_OverUdp):
    def finish(self):
        if getattr(self.server, "has_lost_one", False):
            super().finish()
        self.server.has_lost_one = True


class _OverTcp(socketserver.StreamRequestHandler):
    def handle(self):
        while length := self.rfile.read(2):
            response = _response(self.rfile.read(int.from_bytes(length)))
            self.wfile.write(len(response).to_bytes(2) + response)


RESOLVERS = {
    "only TCP": (None, _OverTcp),
    "only UDP": (_OverUdp, None),
    "UDP is dropped": (socketserver.BaseRequestHandler, _OverTcp),
    "UDP is truncated": (_Truncating, _OverTcp),
    "a datagram is lost": (_Lossy, None),
}


class _Page(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response_only(204)
        self.end_headers()


def start(folder: Path, resolver: str = "only TCP") -> Path:
    """Returns the certificate of https://HOST."""
    key, certificate, settings = folder / "key.pem", folder / "certificate.pem", folder / "resolv.conf"
    settings.write_text("nameserver ::1\nnameserver 127.0.0.1\n")  # the first is down
    request = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={HOST} -addext subjectAltName=DNS:{HOST}"
    for command in (
        ["ip", "link", "set", "lo", "up"],
        ["mount", "--bind", settings, "/etc/resolv.conf"],
        [*request.split(), "-keyout", key, "-out", certificate],
    ):
        subprocess.run(command, check=True, capture_output=True)
    kinds = zip((socketserver.UDPServer, socketserver.ThreadingTCPServer), RESOLVERS[resolver], strict=True)
    names = [server(("127.0.0.1", 53), handler) for server, handler in kinds if handler]
    pages, context = ThreadingHTTPServer(("127.0.0.1", 443), _Page), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    pages.socket = context.wrap_socket(pages.socket, server_side=True)
    for server in (*names, pages):
        threading.Thread(target=server.serve_forever, daemon=True).start()
    return certificate
