"""Adds the time that a web app waits for a core to its load.

An app reports its CPU time, since waiting for a database is no load. On a busy machine it gets only
a part of a core, and would look half idle however many requests queue. Other models report wall
time, which includes these waits.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.base.descriptors import read_kernel_file
from idunno.models.hosted.web import WEB
from idunno.scheduler.core.common.messages import Demand, Key
from idunno.worker.hosting.channels import ProcessChannel

REPORT_US: Final = 1_000_000
"""The time that a gateway's report covers. No process can be busy for longer."""


class ThreadTimes(NamedTuple):
    ran_ns: int = 0
    waited_ns: int = 0  # for a core


def read_thread_times(pid: int) -> dict[str, ThreadTimes]:
    """By thread id. Empty if the process has ended, or the kernel does not count them."""
    found = {}
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):  # it has just ended
                ran_ns, waited_ns, *_ = read_kernel_file(f"{thread}/schedstat").split()
                found[thread.name] = ThreadTimes(int(ran_ns), int(waited_ns))
    return found


class CoreWaits:
    """The times of the apps' threads, from one report to the next."""

    def __init__(
        self, channels: Iterable[ProcessChannel], read: Callable[[int], dict[str, ThreadTimes]] = read_thread_times
    ) -> None:
        self._channels, self._read = channels, read
        self._before: dict[int, dict[str, ThreadTimes]] = {}  # by process id

    def added_to(self, demands: list[Demand]) -> list[Demand]:
        apps = defaultdict[Key, list[int]](list)
        for channel in self._channels:
            if channel.signature is not None and channel.signature.kind == WEB:
                apps[channel.model, channel.version].append(channel.pid)
        self._before = {pid: self._before.get(pid, {}) for pids in apps.values() for pid in pids}
        return [self._stretched(demand, apps[demand.model, demand.version]) for demand in demands]

    def _stretched(self, demand: Demand, pids: list[int]) -> Demand:
        if not (pids and demand.calls_us and demand.waited_us):  # the threads are read only while requests overlap
            return demand
        until_full = len(pids) * REPORT_US / demand.calls_us
        factor = max(1.0, min(self._slowdown(pids), until_full))
        return replace(demand, calls_us=round(demand.calls_us * factor), waited_us=round(demand.waited_us * factor))

    def _slowdown(self, pids: list[int]) -> float:
        """How many times longer their work has taken than its CPU time, since the last reading."""
        ran_ns = waited_ns = 0
        for pid in pids:
            threads = self._read(pid)
            for thread, now in threads.items():
                before = self._before[pid].get(thread, ThreadTimes())
                ran_ns += now.ran_ns - before.ran_ns
                waited_ns += now.waited_ns - before.waited_ns
            self._before[pid] = threads
        return 1 + waited_ns / ran_ns if ran_ns > 0 else 1.0
