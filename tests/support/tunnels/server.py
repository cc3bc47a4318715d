"""A server for tests of tunnels. After a 101, it greets, and echoes raw bytes."""

import base64
import hashlib
import http.server
import os
import sys
import threading
import zlib
from contextlib import suppress

BACKLOG = (b"\x82\x64" + bytes(100)) * 3_000
"""More frames than the kernel takes for a peer that does not read."""
notes, gate = [], threading.Event()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.path == "/open":
            gate.set()
        if self.path.startswith("/events/"):
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
            return self.rfile.read(1)
        if self.path == "/exit":
            os._exit(1)
        if self.path == "/refuse" or "Upgrade" not in self.headers:
            return self.reply(403 if self.path == "/refuse" else 200, " ".join(notes))
        key = self.headers["Sec-WebSocket-Key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
        proof = b"wrong" if self.path == "/wrong" else base64.b64encode(hashlib.sha1(key.encode()).digest())
        greeting = {"/quiet": b"", "/long": b"hi" * 500_000, "/backlog": BACKLOG}.get(self.path, b"hi")
        self.wfile.write(
            b"HTTP/1.1 101 OK\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSet-Cookie: idunno-x=1\r\n"
            b"Saw: %b\r\nSec-WebSocket-Accept: %b\r\n\r\n%b" % (" ".join(self.headers).encode(), proof, greeting)
        )
        if self.path == "/late":
            gate.wait()
            self.wfile.write(b"\x89\x00")
            notes.append(f"got-{len(self.rfile.read())}")
        with suppress(OSError):
            while self.path != "/bye" and (data := self.rfile.read1(65536)):
                if self.path == "/quiet":
                    notes.append(data.hex())
                self.wfile.write(data)
        self.close_connection = True
        return notes.append("closed")

    def do_POST(self):
        notes.append("begun")
        if self.path == "/wait":
            gate.wait()
        if self.path == "/echo":
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % int(self.headers["Content-Length"]))
            return self.wfile.writelines(self.pieces())
        value = 0
        try:
            for number, piece in enumerate(self.pieces()):
                if self.path == "/refuse" and number == 20:
                    return self.reply(413, "too much")
                value = zlib.crc32(piece, value)
        except ValueError, OSError:
            return notes.append("cut")
        return self.reply(200, str(value))

    def pieces(self):
        left = int(self.headers.get("Content-Length", 0))
        while left:
            if not (piece := self.rfile.read(min(left, 65536))):
                raise ValueError
            left -= len(piece)
            yield piece
        while "Transfer-Encoding" in self.headers and (
            piece := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]
        ):
            yield piece

    def reply(self, status, text):
        self.wfile.write(b"HTTP/1.1 %d OK\r\nContent-Length: %d\r\n\r\n%b" % (status, len(text), text.encode()))

    def log_message(self, *arguments):
        pass


if __name__ == "__main__":
    http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
