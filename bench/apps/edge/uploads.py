"""A model's p99 beside 50 slow uploads to a private sandboxed app, against none, at the domain.

Each upload announces 50 MB and sends 2 Mbit/s, as far as it is read, until its phase ends.
One connection asks for 100 predictions of one row a second. It sends each body 2 ms after its head,
since a body that arrives with its head needs no reservation. The time counts from the body.
"""

from __future__ import annotations

import http.client
import math
import multiprocessing
import socket
import statistics
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

from bench.apps.edge.node import DomainNode, connect
from bench.support.online_load import BODY, DIGITS, PATH
from tests.cluster.harness import until
from tests.cluster.web.given_domain import DOMAIN

UPLOADS, UPLOAD_BYTES = 50, 50_000_000
PIECE, PIECE_S = bytes(12_500), 0.05
PREDICTION_S, BODY_DELAY_S, HANG_S = 0.01, 0.002, 3
PHASE_S, SETTLE_S = 5, 1
APP = """
def app(environ, start):
    size = len(environ["wsgi.input"].read())
    start("200 OK", [])
    return [b"%d" % size]
"""


def send_head(client: http.client.HTTPConnection, path: str, key: str, content_type: str, size: int) -> None:
    headers = {"Authorization": f"Bearer {key}", "Content-Type": content_type, "Content-Length": str(size)}
    client.request("POST", path, headers=headers)


class Uploads:
    """They have a process of their own, so that they never hold the GIL of the timed client."""

    def __init__(self, node: DomainNode) -> None:
        self._node, self._trust = node, node.trust()
        self.begun, self.failed, self.sent_bytes = (multiprocessing.Value("q") for _ in range(3))

    @contextmanager
    def running(self) -> Iterator[None]:
        process = multiprocessing.get_context("fork").Process(target=self._upload_all)
        process.start()
        try:
            until(lambda: self.begun.value == UPLOADS, "the heads of all uploads")
            yield
        finally:
            process.kill()
            process.join()

    def _upload_all(self) -> None:
        for _ in range(UPLOADS):
            threading.Thread(target=self._upload).start()

    def _upload(self) -> None:
        client = connect(f"inbox.{DOMAIN}", self._node.https_port, self._trust, timeout_s=60)
        # A reset at the end, or the kernel would go on sending into the next phase.
        client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        send_head(client, "/", self._node.key, "application/octet-stream", UPLOAD_BYTES)
        add(self.begun, 1)
        try:
            for _ in range(UPLOAD_BYTES // len(PIECE)):
                client.send(PIECE)
                add(self.sent_bytes, len(PIECE))
                time.sleep(PIECE_S)
        except OSError:
            add(self.failed, 1)


def add(counter: Synchronized[int], amount: int) -> None:
    with counter.get_lock():
        counter.value += amount


def prediction_ms(client: http.client.HTTPConnection, key: str) -> float:
    send_head(client, PATH, key, "application/json", len(BODY))
    time.sleep(BODY_DELAY_S)
    began = time.perf_counter()
    client.send(BODY)
    response = client.getresponse()
    text = response.read()
    assert response.status == 200, (response.status, text)
    return (time.perf_counter() - began) * 1000


def p99_ms(node: DomainNode) -> float:
    """Of one phase. It is infinite if a prediction hangs."""
    time.sleep(SETTLE_S)
    times_ms, began = [], time.monotonic()
    try:
        with closing(connect(DOMAIN, node.https_port, node.trust(), HANG_S)) as client:
            for at in range(round(PHASE_S / PREDICTION_S)):
                time.sleep(max(0, began + at * PREDICTION_S - time.monotonic()))
                times_ms.append(prediction_ms(client, node.key))
    except TimeoutError:
        return math.inf
    return statistics.quantiles(times_ms, n=100)[-1]


def measure(checkout: Path, port: int, rounds: int) -> None:
    with DomainNode(checkout, port) as node:
        node.run("deploy", "digits", str(DIGITS))
        node.deploy_app("inbox", APP)
        p99_ms(node)  # warms up
        print("| p99 alone, ms | Beside the uploads | Ratio | Sent, MB/s | Uploads that failed |")
        print("| --- " * 5 + "|")
        ratios = []
        for _ in range(rounds):
            alone_ms, uploads = p99_ms(node), Uploads(node)
            with uploads.running():
                began, before = time.monotonic(), uploads.sent_bytes.value
                beside_ms = p99_ms(node)
                mb_per_s = (uploads.sent_bytes.value - before) / (time.monotonic() - began) / 1e6
                failed = uploads.failed.value
            ratios.append(beside_ms / alone_ms)
            print(f"| {alone_ms:.2f} | {beside_ms:.2f} | {ratios[-1]:.2f} | {mb_per_s:.1f} | {failed} |", flush=True)
    print(f"\nratio: {statistics.median(ratios):.2f} (target: 2); inf is a prediction that hung for {HANG_S} s")
