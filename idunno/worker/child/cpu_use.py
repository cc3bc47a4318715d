# How many cores a model's process keeps busy while it computes.
#
# Rule 1: a thread that waits for a core counts as busy. Otherwise a model would get more processes
#         just when the cores are full, such as while the node fetches the input of its first job.
from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.sandbox.child.container_usage import Usage
from idunno.worker.processes.runner import CpuTimes

MEASURE_MIN_S: Final = 0.2
"""Minimum compute time to measure. The kernel counts CPU time in hundredths of a second."""


class CpuUse:
    """Create it when the process has loaded its model. `counts_waits`: false for a web app, whose
    many threads wait for a core only to wait for the GIL."""

    def __init__(self, pid: int, of_container: Callable[[], Usage] = Usage, *, counts_waits: bool = True) -> None:
        self._pid, self._of_container, self._counts_waits = pid, of_container, counts_waits
        self._before_s = self._cpu_s()
        self._waited_before_s = _waited_s(self._pid)

    def cores(self, worked_s: float) -> float:
        """`worked_s`: its time for tasks and requests since then. 0: that is too short."""
        if worked_s < MEASURE_MIN_S:
            return 0.0
        waited_s = max(0.0, _waited_s(self._pid) - self._waited_before_s)  # a thread that ends takes its count along
        return max(0.01, (self._cpu_s() - self._before_s + waited_s * self._counts_waits) / worked_s)

    def _cpu_s(self) -> float:
        return ran_s(self._pid) + self._of_container().cpu_s


def times_of_tree(root: int) -> dict[int, CpuTimes]:
    """Those of a process and its descendants, by their ids."""
    tree = [root]
    for pid in tree:
        tree += map(int, b" ".join(_of_threads(pid, "children")).split())
    return {pid: CpuTimes(ran_s(pid), _waited_s(pid)) for pid in tree}


def _of_threads(pid: int, file: str) -> Iterator[bytes]:
    with suppress(OSError):  # the process has just ended
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):  # the thread has, or the kernel lacks the file
                yield (thread / file).read_bytes()


def _waited_s(pid: int) -> float:
    return sum(int(times.split()[1]) for times in _of_threads(pid, "schedstat")) / 1e9


def ran_s(pid: int) -> float:
    """The CPU time of all threads of a process."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:  # it has just ended
        return 0.0
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
