# Decides how a model uses its worker's cores: with threads or with processes.
#
# Rule 1: The first process may use all cores, and the worker measures how many it keeps busy. Until
#         that is known, it stays the only process.
# Rule 2: A model gets as many processes as fill the cores, and each extra one gets threads for its
#         share. So a small model gets a process per core, and one that scales with threads keeps
#         one.
# Rule 3: If node.toml sets `slots` or `threads`, nothing is measured.
# Rule 4: An engine that shares the cores among requests itself gets one process with all of them.
from __future__ import annotations

import math
from typing import Final, NamedTuple

IDLE_FRACTION: Final = 0.2
"""The fraction of a process's cores that may stay idle, because another process costs memory."""


class Cores(NamedTuple):
    """`used`, in all methods: the cores that the model's first process keeps busy; 0: not known."""

    slots: int
    threads: int = 0  # of every process; 0: as measured, and each slot is a core

    def processes(self, used: float) -> int:
        """The maximum number of processes for the model."""
        if self.threads:
            return self.slots
        return max(1, math.ceil(self.slots / max(1.0, used) - IDLE_FRACTION)) if used else 1

    def for_one_process(self) -> Cores:
        return Cores(1, self.slots * max(1, self.threads))

    def threads_of_next(self, used: float, *, is_first: bool) -> int:
        return self.threads or (self.slots if is_first else round(self.slots / self.processes(used)))


def cores_of(usable: int, slots: int, threads: int) -> Cores:
    """`slots`, `threads`: as in node.toml, where 0 leaves them open."""
    if not slots and not threads:
        return Cores(usable)
    return Cores(slots or max(1, usable // threads), threads or max(1, usable // slots))
