"""How many processes of one version fill the worker's cores, and the threads of each."""

from __future__ import annotations

from typing import Final

from idunno.worker.core.cores import Cores
from idunno.worker.processes.life_cycle import Process, ProcessTable

MEASURE_MS: Final = 1_000
"""Minimum interval between measurements of a process's memory or cores."""


class ProcessThreads:
    """The I/O shell of core/cores.py for one version."""

    def __init__(self, table: ProcessTable, cores: Cores) -> None:
        self._table, self.cores = table, cores
        self.variable = ""  # of the last load, as `threads_variable` in control.Loaded
        self.chosen = 0  # for all processes, by threads/tuner.py; 0: as in core/cores.py
        self.processes_allowed = 0  # as in Signature.processes
        self._cores_used, self._cores_at_ms = 0.0, 0  # by the main process

    @property
    def of_each(self) -> list[int]:
        """The threads of each process that serves."""
        return [one.threads for one in self._table.serving]

    @property
    def limit(self) -> int:
        """The most processes that model.toml and the worker's slots allow."""
        return self.processes_allowed or self.cores.slots

    def processes_max(self, now_ms: int) -> int:
        """The number of processes that fill the worker's cores, or that model.toml allows."""
        if self.cores.slots == 1:
            return 1
        if self.chosen:
            return min(self.cores.slots // self.chosen, self.limit)
        is_due = not self._cores_used or now_ms >= self._cores_at_ms + MEASURE_MS
        if not self.cores.threads and is_due and len(active := self._table.active) == 1:
            (alone,) = active
            if alone.is_main and alone.is_alive:
                self._cores_used, self._cores_at_ms = alone.runner.cores_used or self._cores_used, now_ms
        return min(self.cores.processes(self._cores_used), self.limit)

    def of_next(self, *, is_main: bool) -> int:
        return self.chosen or self.cores.threads_of_next(self._cores_used, is_first=is_main)

    def for_task(self, process: Process) -> int:
        """As Run.threads. Beside other busy ones, the main process gets only its share."""
        shares = process.is_main and any(one is not process and not one.is_idle for one in self._table.active)
        return self.cores.threads_of_next(self._cores_used, is_first=False) if shares else 0

    def outdated(self) -> list[Process]:
        """The processes that lack the chosen threads."""
        return [one for one in self._table.serving if self.chosen not in (0, one.threads)]

    def choose(self, threads: int) -> None:
        """One process with all cores is how every model starts, so that ends the choice."""
        if self.chosen or threads < self.cores.slots or threads not in self.of_each:
            self.chosen = threads
        if threads == self.cores.slots and self._table.count == 1 and not self.outdated():
            self.drop_choice()

    def drop_choice(self) -> None:
        """Leave the threads of further processes to core/cores.py again."""
        if not self.chosen:
            return
        self.chosen, serving = 0, self._table.serving
        # Only a lone process is measured.
        self._cores_used = max(self.of_each) if len(serving) > 1 else 0.0
        self.make_main(max(serving, key=lambda one: one.threads, default=None))

    def make_main(self, process: Process | None) -> None:
        for one in self._table.records:
            one.is_main = one is process
