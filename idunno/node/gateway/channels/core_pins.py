"""Pins the processes of a saturated web app to one core each (decision 95).

An app's threads hand the GIL to each other several times in a request. That is much cheaper on one
core. While the app fills every core with a process, none of them could use another core anyway.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.models.hosted.web import WEB
from idunno.node.gateway.channels.core_waits import REPORT_US
from idunno.scheduler.core.common.messages import Demand
from idunno.worker.hosting.channels import ProcessChannel

log = logging.getLogger("idunno.node")

SATURATED: Final = 0.5
"""The share of the cores' time that the processes get. Waiting for a core does not count, since
pinning itself makes threads wait."""
RELEASE_S: Final = 10.0
"""How long pins outlast the load. It comes in bursts, and each would otherwise begin unpinned."""


def set_affinity(pid: int, cores: Collection[int]) -> None:
    """Restrict all threads of a process to these cores. If it was pinned, the same goes for the
    children that have inherited the pin. An app has children only without the sandbox."""
    try:
        before = os.sched_getaffinity(pid)
        for _ in range(2):  # a thread that starts meanwhile may inherit the old ones
            for thread in os.listdir(f"/proc/{pid}/task"):
                with suppress(ProcessLookupError):  # it has just ended
                    os.sched_setaffinity(int(thread), cores)
        if len(before) == 1:
            for child in _children_on(before, pid):
                set_affinity(child, cores)
    except OSError as error:
        log.info("CPU affinity not set", extra={"pid": pid, "error": error.strerror})


def _children_on(cores: set[int], pid: int) -> Iterator[int]:
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # it has just ended, or the kernel lists no children
            for child in map(int, (thread / "children").read_bytes().split()):
                with suppress(ProcessLookupError):
                    if os.sched_getaffinity(child) == cores:
                        yield child


class CorePins:
    """The pinned processes of a node, which are those of at most one app."""

    def __init__(
        self,
        channels: Iterable[ProcessChannel],
        restrict: Callable[[int, Collection[int]], None] = set_affinity,
        cores: Callable[[], set[int]] = lambda: os.sched_getaffinity(0),
    ) -> None:
        self._channels, self._restrict, self._cores = channels, restrict, cores
        self._pinned: list[int] = []
        self._expiry: asyncio.TimerHandle | None = None

    def follow(self, demands: list[Demand]) -> None:
        """Take a report of the gateway."""
        for demand in demands:
            if demand.calls_us and demand.waited_us:
                pids, cores = self._processes(demand), sorted(self._cores())
                if len(pids) == len(cores) > 1 and demand.calls_us >= SATURATED * REPORT_US * len(pids):
                    self._pin(pids, cores)
                    return

    def release(self) -> None:
        for channel in self._channels:  # the id of an ended process may be another's by now
            if channel.pid in self._pinned:
                self._restrict(channel.pid, self._cores())
        self._pinned = []

    def _pin(self, pids: list[int], cores: list[int]) -> None:
        if pids != self._pinned:
            self.release()
            for pid, core in zip(pids, cores, strict=True):
                self._restrict(pid, {core})
            self._pinned = pids
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = asyncio.get_running_loop().call_later(RELEASE_S, self.release)

    def _processes(self, demand: Demand) -> list[int]:
        key = demand.model, demand.version
        return [one.pid for one in self._channels if (one.model, one.version) == key and _holds_app(one)]


def _holds_app(channel: ProcessChannel) -> bool:
    """A container's process only forwards requests."""
    signature = channel.signature
    return signature is not None and signature.kind == WEB and not signature.has_container
