"""An HTTP proxy on loopback that records, holds and fails requests to an S3 server."""

from __future__ import annotations

import http.client
import re
import threading
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

HOLD_S = 180

FOLDER_HOOK = """
import sys

if "idunno.features.locations.main" in sys.orig_argv:
    import asyncio, errno, http.client, os
    from idunno.features.locations.main.process import Transfers

    def ask(operation):
        proxy = http.client.HTTPConnection(os.environ["AWS_ENDPOINT_URL"].removeprefix("http://"))
        proxy.request("ASK", "/", repr(operation).encode())
        if proxy.getresponse().status != 200:
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    async def ask_and_serve(self, number, root, operation, serve=Transfers._serve):
        if root.startswith("file:"):
            await asyncio.to_thread(ask, operation)
        return await serve(self, number, root, operation)

    Transfers._serve = ask_and_serve
"""
"""A sitecustomize.py: transfer helpers ask the proxy before each operation on a shared folder."""


@dataclass
class Request:
    sender: str
    text: str  # method and path, and the body of a deletion or of the hook's question
    response_bytes: int = 0


@dataclass
class Hold:
    """Stops the first request that matches. It goes on when released, even without its sender."""

    pattern: str
    sender: str = ""
    released: threading.Event = field(default_factory=threading.Event)
    answered: threading.Event = field(default_factory=threading.Event)


class Proxy:
    """Each sender has an endpoint of its own."""

    def __init__(self, port, senders):
        self.port = port
        self.requests = []
        self.hold = None
        self.faults = iter(())  # for each request: None, "refuse", or "lose" its response
        self.endpoints = {}
        self._lock = threading.Lock()
        self._servers = []
        for sender in senders:
            server = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
            server.socket.listen(128)
            server.proxy, server.sender = self, sender
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
            self._servers.append(server)
            self.endpoints[sender] = f"http://127.0.0.1:{server.server_port}"

    def admit(self, request):
        """Its hold and its fault."""
        with self._lock:
            self.requests.append(request)
            hold = self.hold
            if hold and not hold.sender and re.search(hold.pattern, request.text):
                hold.sender = request.sender
                return hold, None
            return None, next(self.faults, None)

    def calm(self):
        if self.hold:
            self.hold.released.set()
        self.hold = None
        self.faults = iter(())

    def close(self):
        for server in self._servers:
            server.shutdown()
            server.server_close()


class _Handler(BaseHTTPRequestHandler):
    def serve(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        detail = "" if self.command == "PUT" else body.decode()
        request = Request(self.server.sender, f"{self.command} {unquote(self.path)} {detail}")
        hold, fault = self.server.proxy.admit(request)
        if hold:
            hold.released.wait(HOLD_S)
        status, headers, content = 200, [], b""
        if self.command != "ASK" and fault != "refuse":
            status, headers, content = self._forward(body)
        if fault:
            status, headers, content = 503, [], b""
        if hold:
            hold.answered.set()
        request.response_bytes = len(content)
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("connection", "transfer-encoding"):
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = do_ASK = serve

    def handle(self):
        with suppress(ConnectionError):  # the sender was killed
            super().handle()

    def _forward(self, body):
        with closing(http.client.HTTPConnection("127.0.0.1", self.server.proxy.port, timeout=60)) as server:
            server.request(self.command, self.path, body, dict(self.headers))
            response = server.getresponse()
            return response.status, response.getheaders(), response.read()
