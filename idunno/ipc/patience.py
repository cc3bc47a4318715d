"""Timeouts for a process and its descendants that stretch on a slow or overloaded machine.

Once a second, /proc shows whether any of their threads runs, or waits for a core or the disk. Such
time is *excused*. A process that sleeps or is deadlocked gets only the plain timeout.
"""

from __future__ import annotations

import asyncio
import os
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final, NamedTuple

from idunno.base.descriptors import read_kernel_file
from idunno.base.tasks import begin

STRETCH_MAX: Final = 10
"""The longest wait, as a multiple of the timeout."""
SAMPLE_S: Final = 1.0
"""Most starts end sooner, and cost no scan of /proc."""
SAMPLE_MIN_S: Final = 0.1
_ACTIVE_STATES: Final = (b"R", b"D")


class TreeSample(NamedTuple):
    """A process and its descendants at one moment."""

    cpu_s: float
    is_active: bool  # a thread runs, or waits for a core or the disk


class Patience:
    """One such timeout. `counts_cpu`: CPU time is not excused, since a user's code may loop for
    ever. `on_excused` gets the total after each sample."""

    def __init__(
        self, timeout_s: float, *, counts_cpu: bool = False, on_excused: Callable[[float], None] = lambda _: None
    ) -> None:
        self._timeout_s, self._counts_cpu, self._on_excused = timeout_s, counts_cpu, on_excused
        self._waited_s = self._excused_s = self._cpu_s = 0.0

    @property
    def left_s(self) -> float:
        return self._timeout_s + self._excused_s - self._waited_s

    @property
    def limit_text(self) -> str:
        """Completes "did not finish within ..."."""
        if self._excused_s < max(SAMPLE_S, self._timeout_s / 2):
            return f"{self._timeout_s:g} s"
        return f"{self._timeout_s:g} s (and {self._excused_s:.0f} s more, because its machine is slow or overloaded)"

    def record(self, waited_s: float, sample: TreeSample) -> None:
        """The sample stands for all the time since the last one."""
        interval_s = waited_s - self._waited_s
        computed_s = sample.cpu_s - self._cpu_s if self._counts_cpu else 0.0
        self._waited_s, self._cpu_s = waited_s, sample.cpu_s
        if sample.is_active:
            charged_s = max(computed_s, interval_s / STRETCH_MAX)
            self._excused_s += max(0.0, interval_s - charged_s)
        self._on_excused(self._excused_s)

    @asynccontextmanager
    async def timeout(self, pid: int) -> AsyncIterator[None]:
        """As `asyncio.timeout`, for the work of this process."""
        async with asyncio.timeout(STRETCH_MAX * self._timeout_s) as timeout:
            watch = begin(self._expire(timeout, pid), "timeout of a process")
            try:
                yield
            finally:
                watch.cancel()

    async def _expire(self, timeout: asyncio.Timeout, pid: int) -> None:
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        while self.left_s > 0:
            await asyncio.sleep(min(SAMPLE_S, max(SAMPLE_MIN_S, self.left_s)))
            sample = await asyncio.to_thread(sample_tree, pid)
            self.record(now_s() - began_s, sample)
        if not timeout.expired():
            timeout.reschedule(now_s())


def sample_tree(root: int) -> TreeSample:
    """A process that has ended, or that /proc hides, counts as asleep."""
    children, ticks = defaultdict[int, list[int]](list), {}
    for pid, fields in _stats("/proc").items():
        children[int(fields[1])].append(pid)
        ticks[pid] = sum(map(int, fields[11:15]))  # with those of its ended children
    tree = [root]
    for pid in tree:
        tree.extend(children.pop(pid, ()))
    cpu_s = sum(ticks.get(pid, 0) for pid in tree) / os.sysconf("SC_CLK_TCK")
    states = (fields[0] for pid in tree for fields in _stats(f"/proc/{pid}/task").values())
    return TreeSample(cpu_s, any(state in _ACTIVE_STATES for state in states))


def _stats(folder: str) -> dict[int, list[bytes]]:
    """For each process or thread in the folder, the fields of its `stat` after the name."""
    found = {}
    with suppress(OSError):  # the process has ended
        for name in filter(str.isdigit, os.listdir(folder)):
            with suppress(OSError):
                found[int(name)] = read_kernel_file(f"{folder}/{name}/stat").rpartition(b")")[2].split()
    return found
