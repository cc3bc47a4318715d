"""Clients that never retry, and the ledger that shows how often each order has run."""

from __future__ import annotations

import http.client
import itertools
import json
import socket
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress

from tests.cluster.harness import until
from tests.containers.drill.apps import LEDGER_PORT, ORDER, SCORE
from tests.containers.drill.machines import Machine

MODEL = "shop"
PAUSE_S = 0.05
WAIT_S = 120


def http_port(node: str) -> int:
    return 8000 + int(node[1:])


class Load:
    """Sends scores and orders to each node that is added."""

    def __init__(self, machine: Machine) -> None:
        self._machine, self._numbers, self._ended = machine, itertools.count(), threading.Event()
        self._threads: list[threading.Thread] = []
        self._dead: set[str] = set()
        self.scores: dict[str, list[dict]] = {}  # the responses of each node
        self.failed_scores: list[tuple] = []
        self.failed_orders: list[tuple] = []
        self.confirmed: list[int] = []
        self.runs: Counter[int] = Counter()
        self._begin(self._keep_ledger)

    def add(self, node: str) -> None:
        self.scores[node] = []
        self._begin(lambda: self._send(node, SCORE))
        self._begin(lambda: self._send(node, ORDER))

    def close(self) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join()

    @contextmanager
    def without(self, node: str) -> Iterator[None]:
        """Requests to this node may fail, until it has responded again after the block."""
        self._dead.add(node)
        yield
        count = len(self.scores[node])
        until(lambda: len(self.scores[node]) > count, f"a response of {node}", timeout_s=WAIT_S)
        self._dead.remove(node)

    def expect(self, response: dict, times: int = 10) -> None:
        """Wait until each living node has given this response so often in a row, and an order is
        confirmed. Then check all that has happened so far."""
        counts = {node: len(scores) for node, scores in self.scores.items() if node not in self._dead}
        orders = len(self.confirmed)

        def has_come() -> bool:
            assert not self.failed_scores, self.failed_scores
            latest = [self.scores[node][count:][-times:] for node, count in counts.items()]
            return len(self.confirmed) > orders and all(scores == [response] * times for scores in latest)

        until(has_come, f"{response} from all nodes", timeout_s=WAIT_S)
        assert [order for order, runs in list(self.runs.items()) if runs > 1] == []
        assert [order for order in list(self.confirmed) if not self.runs[order]] == []

    def _begin(self, work: Callable[[], None]) -> None:
        def run() -> None:
            self._machine.join_network()
            work()

        self._threads.append(threading.Thread(target=run))
        self._threads[-1].start()

    def _send(self, node: str, path: str) -> None:
        while not self._ended.wait(PAUSE_S):
            number, was_dead = next(self._numbers), node in self._dead
            status, body = _post(node, path, json.dumps({"number": number}))
            if status == 200 and path == SCORE:
                self.scores[node].append(json.loads(body))
            elif status == 200:
                self.confirmed.append(number)
            elif not was_dead and node not in self._dead:
                (self.failed_scores if path == SCORE else self.failed_orders).append((node, status, body))

    def _keep_ledger(self) -> None:
        with socket.create_server(("127.0.0.1", LEDGER_PORT)) as server:
            server.settimeout(PAUSE_S)
            while not self._ended.is_set():
                with suppress(OSError), server.accept()[0] as app, app.makefile() as lines:
                    app.settimeout(WAIT_S)
                    if line := lines.readline().strip():
                        self.runs[json.loads(line)["number"]] += 1


def _post(node: str, path: str, body: str) -> tuple[int, str]:
    """The status is 0 without a complete response."""
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", http_port(node), timeout=WAIT_S)) as connection:
            connection.request("POST", f"/web/{MODEL}{path}", body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)
