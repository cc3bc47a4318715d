"""The server of the containers, started with its port. A transfer's `seed` also names it.

GET /bytes, /events     a body with a length, or an event stream. `broken`: it ends after one half.
                        `quiet`: nothing follows the first event.
POST /digest            the digest of the request's body
/ws-send, /ws-receive   WebSockets
GET /note               how a transfer has ended: "cut", "complete", a digest, or null
POST /run               runs a cell's client through a link. Its fault becomes the note.
"""

import base64
import hashlib
import http.server
import json
import socket
import sys
import threading
import time
from urllib.parse import parse_qsl

from tests.containers.transfers.bodies import PIECE_BYTES, digest, events, pieces
from tests.containers.transfers.cells import Cell
from tests.containers.transfers.clients import Scale, Transfer, Way, small_socket
from tests.containers.transfers.http1 import BINARY, Http1, close_frame, exactly, frame, messages

LINK_PORT = 9000
notes = {}


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 1024


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        route, _, query = self.path.partition("?")
        named = {name: int(value) for name, value in parse_qsl(query)}
        routes = {
            "/bytes": self.send_bytes,
            "/events": self.send_events,
            "/digest": self.send_digest,
            "/ws-send": self.send_messages,
            "/ws-receive": self.receive_messages,
            "/run": self.run_cell,
        }
        try:
            routes.get(route, self.send_note)(**named)
        except OSError:
            notes.setdefault(named.get("seed"), "cut")
            self.close_connection = True

    def do_POST(self):
        self.do_GET()

    def send_bytes(self, seed, size, broken=0):
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size)
        self.wfile.writelines(pieces(seed, size // 2 if broken else size))
        self.close_connection |= bool(broken)

    def send_events(self, seed, size, broken=0, quiet=0):
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n")
        for event in events(seed, size // 2 if broken else size):
            self.wfile.write(b"%x\r\n%b\r\n" % (len(event), event))
            if quiet:
                exactly(self.rfile, 1)
        if broken:
            raise ConnectionError("the app breaks off")
        self.wfile.write(b"0\r\n\r\n")
        notes[seed] = "complete"

    def send_digest(self, seed):
        notes[seed] = digest(self.body())
        self.send_note(seed)

    def send_messages(self, seed, size):
        self.accept_websocket()
        self.wfile.writelines(frame(BINARY, piece, is_masked=False) for piece in pieces(seed, size))
        self.wfile.write(close_frame(is_masked=False))

    def receive_messages(self, seed, bytes_per_s):
        def slowly():
            for message in messages(self.rfile):
                time.sleep(len(message) / bytes_per_s)
                yield message

        self.accept_websocket()
        notes[seed] = digest(slowly())

    def run_cell(self, seed):
        cell, scale = json.loads(b"".join(self.body()))
        threading.Thread(target=run_through_link, args=(seed, Cell(*cell), Scale(*scale))).start()
        self.send_note(seed)

    def send_note(self, seed=None):
        body = json.dumps(notes.get(seed)).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

    def accept_websocket(self):
        key = self.headers["Sec-WebSocket-Key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
        proof = base64.b64encode(hashlib.sha1(key.encode()).digest())
        head = b"HTTP/1.1 101 OK\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: %b\r\n\r\n"
        self.wfile.write(head % proof)
        self.close_connection = True

    def body(self):
        length = int(self.headers.get("Content-Length", 0))
        for at in range(0, length, PIECE_BYTES):
            yield exactly(self.rfile, min(PIECE_BYTES, length - at))
        while "Transfer-Encoding" in self.headers:
            if not (line := self.rfile.readline()).endswith(b"\r\n"):
                raise ConnectionError("closed between chunks")
            if not (chunk := exactly(self.rfile, int(line, 16) + 2)[:-2]):
                return
            yield chunk

    def log_message(self, *arguments):
        pass


def run_through_link(seed, cell, scale):
    def connect(version="1.1"):
        sock = small_socket(socket.socket(), scale)
        sock.connect((cell.deployment, LINK_PORT))
        return Http1(sock, f"{cell.deployment}:{LINK_PORT}", version)

    prefix = "/models/model" if cell.deployment == "model" else ""
    way = Way(lambda: connect("1.0" if cell.client == "http10" else "1.1"), connect, prefix, {})
    notes[seed] = Transfer(cell, way, scale).fault()


if __name__ == "__main__":
    Server(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
