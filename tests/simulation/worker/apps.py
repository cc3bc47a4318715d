"""The deployments of a world: how their processes behave, and what their users have asked for."""

from __future__ import annotations

import asyncio
import math
from dataclasses import dataclass, field

MB = 1_000_000


def now_s():
    return asyncio.get_running_loop().time()


@dataclass(eq=False)
class App:
    name: str
    runtime: str
    has_state: bool
    has_volume: bool
    load_s: float
    shutdown_s: float
    size: int  # the bytes of a process that has loaded
    lazy: int  # those that its first request adds
    creep: int  # those that it adds gradually
    has_silent_streams: bool  # they do not advance `last_request_s`

    serving: int = 0  # a version; 0: none
    pending: int = 0  # likewise
    is_canary: bool = False  # of `pending`
    newest: int = 0
    earlier: list[int] = field(default_factory=list)  # the versions that have served
    broken: set[int] = field(default_factory=set)  # those that never load
    revision: int = 0  # of its settings
    keep: int = 0
    sleep_after_s: int = 0
    earlier_sleep_after_s: int = 0  # before the last change
    open_requests: int = 0
    open_restarts: int = 0
    failing_loads: int = 0  # so many of the next ones fail
    touched_s: float = -math.inf  # its last request, task or command
    ordered_s: float = -math.inf  # its last command
    seen_bytes: int = 0  # the most that the worker has measured

    @property
    def versions(self):
        return [version for version in (self.pending, self.serving) if version]

    @property
    def need(self):
        """The most that a worker may count for one process: it rounds up by a tenth."""
        return 1.1 * max(self.size, self.seen_bytes)

    def is_replaced(self, version):
        return version == self.serving and bool(self.pending) and not self.is_canary


def random_app(name, rng):
    kind = rng.choice(["stateless", "stateless", "stateless", "model", "state", "state", "volume"])
    return App(
        name,
        runtime="lightgbm" if kind == "model" else "web",
        has_state=kind in ("state", "volume"),
        has_volume=kind == "volume",
        load_s=rng.choice([0.5, 3, 8, 20]),
        shutdown_s=rng.choice([0.1, 5, 25]),
        size=rng.choice([60, 100, 150]) * MB,
        lazy=rng.choice([0, 0, 0, 120]) * MB,
        creep=rng.choice([0, 0, 0, 60]) * MB,
        has_silent_streams=rng.random() < 0.3,
    )
