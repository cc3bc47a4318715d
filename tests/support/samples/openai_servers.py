# An OpenAI-compatible server on loopback, whose responses a test can script.
from __future__ import annotations

import json
import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

USAGE = {"prompt_tokens": 3, "completion_tokens": 2, "total_tokens": 5}


def chunk(text):
    return {"model": "theirs", "choices": [{"index": 0, "delta": {"content": text}, "finish_reason": None}]}


def event(value):
    return b"data: %b\n\n" % (value if isinstance(value, bytes) else json.dumps(value).encode())


class Exchange(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, *_):
        pass

    def handle(self):
        self.server.connections.append(self.connection)
        with suppress(OSError):
            super().handle()

    def do_GET(self):
        self.json({"data": [{"id": name} for name in self.server.models]})

    def do_POST(self):
        self.content = self.rfile.read(int(self.headers["content-length"]))
        self.body = json.loads(self.content) if self.content.startswith(b"{") else {}
        self.server.seen.append((self.path, dict(self.headers), self.body or self.content))
        if self.server.key and self.headers["authorization"] != f"Bearer {self.server.key}":
            self.json({"error": {"message": f"wrong key: {self.headers['authorization']}"}}, 401)
        else:
            (self.server.respond or Exchange.usual)(self)

    def usual(self):
        body, name = self.body, self.server.name
        if self.path.endswith("embeddings"):
            texts = [body["input"]] if isinstance(body["input"], str) else body["input"]
            data = [{"index": at, "embedding": [len(text), 0.5]} for at, text in enumerate(texts)]
            self.json({"model": "theirs", "data": data[::-1], "usage": {"prompt_tokens": 7}})
        elif self.path.endswith("rerank"):
            self.json({"results": [{"index": 0, "relevance_score": 0.25}], "usage": {"total_tokens": 4}})
        elif self.path.endswith("transcriptions"):
            self.send(b"hello\n") if b"\r\n\r\nsrt\r\n" in self.content else self.json({"text": "hello"})
        elif body.get("stream"):
            usage = [{"model": "theirs", "choices": [], "usage": USAGE}] if body.get("stream_options") else []
            self.stream(*map(event, [chunk("from "), chunk(name), *usage, b"[DONE]"]))
        else:
            choice = {"index": 0, "message": {"role": "assistant", "content": f"from {name}"}, "finish_reason": "stop"}
            self.json({"model": "theirs", "choices": [choice], "usage": USAGE})

    def json(self, value, status=200):
        self.send(json.dumps(value).encode(), status)

    def send(self, content, status=200, **headers):
        self.send_response(status)
        for name, value in {"Content-Length": len(content), **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(content)

    def stream(self, *parts, ends=True):
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n")
        self.wfile.write(b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in parts) + b"0\r\n\r\n" * ends)

    def hang(self):
        """Until the client closes the connection."""
        with suppress(OSError):
            self.rfile.read(1)
        self.server.hung_up.release()

    def drop(self):
        self.close_connection = True


class Server(ThreadingHTTPServer):
    """`respond` takes the Exchange of a POST. Use it as a context manager."""

    request_queue_size, block_on_close = 256, False

    def __init__(self, name="a", key="", tls=None):
        super().__init__(("127.0.0.1", 0), Exchange)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.name, self.key, self.models, self.respond = name, key, ["theirs"], None
        self.seen, self.connections, self.hung_up = [], [], threading.Semaphore(0)
        self.address = f"http{'s' if tls else ''}://127.0.0.1:{self.server_port}/v1"
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
        for connection in self.connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
