"""A server with the habits of real ones. $THREADS limits the connections that it serves at once."""

import json
import os
import select
import signal
import socket
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer

counts, lock = Counter(), threading.Lock()


def count(name):
    with lock:
        counts[name] += 1
        return counts[name]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *arguments):
        pass

    def reply(self, value, status=200):
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)  # a second write, which Nagle's algorithm delays

    def do_GET(self):
        if count("gets") <= int(os.environ.get("LOADING", 0)):
            self.reply("loading", 503)
        elif self.path == "/endless":
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")
            try:
                while count("megabytes"):
                    self.wfile.write(bytes(1 << 20))
            finally:
                count("left")
        elif self.path == "/waits":
            self.rfile.read(1)
            count("left")
        else:
            self.reply({"counts": counts, "headers": self.headers.items()})

    def do_POST(self):
        if self.path == "/refuses":
            self.close_connection = True
            return self.reply("too large", 413)
        order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        count("posts")
        self.close_connection = order.get("closes", False)
        if "raw" in order:
            self.wfile.write(order["raw"].encode())
        else:
            self.reply(self.client_address[1])
        if "again" in order:
            select.select([self.connection], [], [], 10)  # the worst moment: the next request has come
            self.wfile.write(order["again"].encode())
        if order.get("dies"):
            os.kill(os.getpid(), signal.SIGKILL)
        return time.sleep(order.get("lingers", 0))

    do_HEAD = do_POST


class Server(HTTPServer):
    address_family = socket.AF_INET6 if "IPV6" in os.environ else socket.AF_INET
    request_queue_size = 2


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(42))
    server = Server(("::1" if "IPV6" in os.environ else "127.0.0.1", int(sys.argv[1])), Handler)
    server.handle_error = lambda *_: None
    threads = int(os.environ.get("THREADS", 32))

    def serve():
        while True:
            server._handle_request_noblock()

    with ThreadPoolExecutor(threads) as pool:
        for _ in range(threads):
            pool.submit(serve)
