"""Clients that read and write, and what their history proves."""

from __future__ import annotations

import bisect
import collections
import http.client
import itertools
import json
import os
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, NamedTuple

from bench.apps.secondaries.machines import HTTP, PATIENCE_S, Site

RETRY_S = 0.1


class Failed(Exception):
    """A request has no response, or an error."""


class Answer(NamedTuple):
    began_s: float
    ended_s: float
    process: str
    number: int
    key: str
    """Empty for a read."""


def call(site: Site, app: str, path: str, *, node: str = "", timeout_s: float = PATIENCE_S) -> dict[str, Any]:
    node = node or random.choice(site.serving)
    with closing(http.client.HTTPConnection(*HTTP, timeout=timeout_s)) as connection:
        try:
            with site.hosts[node].inside():
                connection.connect()
            connection.request("POST", f"/web/{app}/{path}")
            response = connection.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise Failed(f"{app} through {node}: {error!r}") from error
    if response.status != 200:
        raise Failed(f"{app} through {node}: {response.status} {body[:300].decode(errors='replace')}")
    return json.loads(body)


class Clients:
    """Those of one app. Each sends a request, and then pauses for `pause_s`."""

    def __init__(self, site: Site, app: str, *, pause_s: float, timeout_s: float = PATIENCE_S) -> None:
        self.app, self.pause_s = app, pause_s
        self.answers: list[Answer] = []
        self.failures: list[str] = []
        self._site, self._timeout_s = site, timeout_s

    @contextmanager
    def running(self, writers: int, readers: int = 0, *, node: str = "") -> Iterator[Clients]:
        """Without `node`, each request takes any that serves. The end waits for open requests."""
        over = threading.Event()
        requests = [self._write] * writers + [self._read] * readers
        threads = [threading.Thread(target=self._repeat, args=(one, node, over), daemon=True) for one in requests]
        for thread in threads:
            thread.start()
        try:
            yield self
        finally:
            over.set()
        for thread in threads:
            thread.join()

    def _repeat(self, request: Callable[[str], None], node: str, over: threading.Event) -> None:
        while not over.wait(self.pause_s):
            try:
                request(node)
            except Failed as error:
                self.failures.append(f"{time.strftime('%X')} {error}")
                over.wait(RETRY_S)

    def _write(self, node: str) -> None:
        key = os.urandom(8).hex()
        self._ask(f"add?key={key}", node, key)

    def _read(self, node: str) -> None:
        self._ask("newest", node, "")

    def _ask(self, path: str, node: str, key: str) -> None:
        began_s = time.monotonic()
        found = call(self._site, self.app, path, node=node, timeout_s=self._timeout_s)
        self.answers.append(Answer(began_s, time.monotonic(), found["process"], found["number"], key))

    def writes(self) -> list[Answer]:
        return [answer for answer in self.answers if answer.key]

    def first_write_s(self, since_s: float) -> float | None:
        """How long it took from that moment until a later write was acknowledged."""
        return min((one.ended_s - since_s for one in self.writes() if one.began_s > since_s), default=None)

    def longest_wait_s(self, since_s: float = 0) -> float:
        return max(answer.ended_s - answer.began_s for answer in self.answers if answer.ended_s > since_s)

    def faults(self) -> list[str]:
        """Compares the app's store with all answers so far."""
        answers = list(self.answers)
        found = call(self._site, self.app, "check")
        lost = {answer.key for answer in answers if answer.key} - set(found["keys"])
        counts = {
            "acknowledged writes are lost": len(lost),
            "answers are ahead of the store": sum(answer.number > found["number"] for answer in answers),
            "numbers were given twice": given_twice(answers),
            "answers were stale": stale(answers),
            "answers came from a replaced process": from_replaced(answers),
        }
        faults = [f"{count} {what}" for what, count in counts.items() if count] + found["faults"]
        return [f"{self.app}: {fault}" for fault in faults]


def given_twice(answers: Sequence[Answer]) -> int:
    counts = collections.Counter(answer.number for answer in answers if answer.key)
    return counts.total() - len(counts)


def stale(answers: Sequence[Answer]) -> int:
    """How many have a lower number than one that had arrived before their request was sent."""
    return _behind(answers, lambda answer: answer.number)


def from_replaced(answers: Sequence[Answer]) -> int:
    """How many come from a process whose successor had answered before their request was sent."""
    order = dict.fromkeys(answer.process for answer in sorted(answers, key=lambda answer: answer.ended_s))
    ranks = {process: rank for rank, process in enumerate(order)}
    return _behind(answers, lambda answer: ranks[answer.process])


def _behind(answers: Sequence[Answer], value: Callable[[Answer], int]) -> int:
    by_end = sorted(answers, key=lambda answer: answer.ended_s)
    ends, highest = [answer.ended_s for answer in by_end], [0, *itertools.accumulate(map(value, by_end), max)]
    return sum(value(answer) < highest[bisect.bisect_left(ends, answer.began_s)] for answer in answers)
