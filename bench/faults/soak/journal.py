"""What happened in a soak, and which nodes were disturbed at the time."""

from __future__ import annotations

import contextlib
import json
import math
import os
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

VIOLATIONS = ("WRONG", "LOST", "FAILED", "ORPHANS", "GROWS")


class Violation(Exception):
    def __init__(self, kind: str, **details: object) -> None:
        self.kind, self.details = kind, details


def expect(got: object, wanted: object, **details: object) -> None:
    if got != wanted:
        raise Violation("WRONG", got=repr(got)[:500], wanted=repr(wanted)[:500], **details)


class Journal:
    def __init__(self, folder: Path) -> None:
        self.counts: Counter[str] = Counter()
        self.latencies: defaultdict[str, list[float]] = defaultdict(list)
        self._path, self._began = folder / "events.jsonl", time.monotonic()
        self._lock = threading.Lock()
        self._disturbed_until: dict[str, float] = {}

    def count(self, what: str, amount: int = 1) -> None:
        with self._lock:
            self.counts[what] += amount

    def note(self, what: str, **details: object) -> None:
        self.count(what)
        now = {"t": round(time.monotonic() - self._began, 1), "utc": time.strftime("%T", time.gmtime())}
        line = json.dumps({**now, "what": what, "load": round(os.getloadavg()[0], 1), **details}, default=str)
        with self._lock, self._path.open("a") as events:
            print(line, file=events)
        if what in VIOLATIONS:
            print(line, flush=True)

    @contextlib.contextmanager
    def disturbing(self, what: str) -> Iterator[None]:
        self._disturbed_until[what] = math.inf
        try:
            yield
        finally:
            self._disturbed_until[what] = time.monotonic()

    def was_healthy(self, node: str, since: float) -> bool:
        return self._disturbed_until.get(node, 0) < since

    def was_calm(self, since: float) -> bool:
        return max(self._disturbed_until.copy().values(), default=0) < since
