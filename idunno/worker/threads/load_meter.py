"""Measures what one version asks of its worker's cores."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from idunno.scheduler.core.common.messages import Demand
from idunno.scheduler.core.placement.placement import HIGH_LOAD
from idunno.worker.processes.runner import CpuTimes

PARALLEL_CORES: Final = 1.05
"""A process that uses more has threads that compute at once."""
CONTENDING_CORES: Final = 1.3
"""The same with its waits for a core. Threads that take turns for the GIL may reach this too."""
COSTLY_S: Final = 0.005
"""The CPU time of a request to a small neural network. Most other apps take less."""


class Load(NamedTuple):
    """The means of one period."""

    cores: float  # of all processes. A starved one counts with its waits, up to one core
    process_cores: float  # of the busiest one
    wanted_cores: float  # the same with its waits for a core
    requests: float  # as in Period
    rate: float

    def is_parallel(self, *, has_rivals: bool) -> bool:
        """Whether a process computes in several threads. On full cores only its waits can tell,
        and they count where a needless restart is the smaller risk."""
        is_costly = self.cores >= COSTLY_S * self.rate
        if has_rivals:
            return self.wanted_cores > (PARALLEL_CORES if is_costly else CONTENDING_CORES)
        return self.process_cores > PARALLEL_CORES or (is_costly and self.wanted_cores > CONTENDING_CORES)


class LoadMeter:
    """The counters of the current period."""

    def __init__(self) -> None:
        self._before: Mapping[int, CpuTimes] = {}
        self._busy_us = self._waited_us = self._responses = self._reports = 0

    def count(self, demand: Demand) -> None:
        """Take the gateway's report of one second."""
        self._reports += 1
        self._busy_us += demand.calls_us + sum(us * rows for us, rows in demand.computed)
        self._waited_us += demand.waited_us
        self._responses += sum(rows for _, rows in (*demand.computed, *demand.calls))

    def end_period(self, times: Mapping[int, CpuTimes], seconds: float) -> Load:
        """A process counts from its second period on, so its start does not."""
        used, wanted = [0.0], [0.0]
        for pid in times.keys() & self._before.keys():
            now, before = times[pid], self._before[pid]
            used.append(max(0.0, now.ran_s - before.ran_s) / seconds)
            wanted.append(used[-1] + max(0.0, now.waited_s - before.waited_s) / seconds)
        reported_s = max(1, self._reports, seconds - 1)  # the gateway's seconds are not aligned with ours
        busy, waiting = self._busy_us / 1e6 / reported_s, self._waited_us / 1e6 / reported_s
        requests = busy + waiting if busy >= HIGH_LOAD else busy  # else the scheduler adds no process
        cores = max(sum(used), min(1.0, max(wanted)))
        load = Load(cores, max(used), max(wanted), requests, self._responses / reported_s)
        self._before = times
        self._busy_us = self._waited_us = self._responses = self._reports = 0
        return load
