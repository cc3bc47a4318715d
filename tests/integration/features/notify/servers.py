"""A webhook and a mail server on loopback."""

import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import StreamRequestHandler


class Webhook(BaseHTTPRequestHandler):
    """The last part of the path is the status of the response, which quotes the path."""

    def do_POST(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.received.append(self)
        self.wfile.write(f"HTTP/1.0 {self.path.rpartition('/')[2]} {self.path}\r\nLocation: /200\r\n\r\n".encode())

    do_GET = do_POST


class Mail(StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            if line.upper().startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                self.server.received.append(b"".join(iter(self.rfile.readline, b".\r\n")))
            self.wfile.write(b"250 ok\r\n")


@contextmanager
def serving(handler=Webhook):
    """Yields the address, and the list of what has arrived."""
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        server.received = []
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}", server.received
        finally:
            server.shutdown()
