"""What a worker's polls offer the scheduler, and which leases the worker accepts.

It applies the limits of core/task_stock.py to the tasks that the worker holds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from idunno.scheduler.core.common.messages import Lease
from idunno.worker.core.task_stock import TaskPrefetch
from idunno.worker.hosting.host import ModelHost
from idunno.worker.tasks.task import Task


class Offer:
    """The offer of the poll in flight. `tasks` and `hosts` are live views of the agent's tables.
    `slots` and `threads` are as in WorkerConfig."""

    def __init__(
        self, tasks: Collection[Task], hosts: Mapping[tuple[str, int], ModelHost], *, slots: int, threads: int
    ) -> None:
        self._tasks, self._hosts, self._slots, self._threads = tasks, hosts, slots, threads
        self._prefetch = TaskPrefetch(slots)
        self.free = 0  # these two are as in messages.Poll
        self.full_models: list[str] | None = None

    def renew(self, *, accepts_tasks: bool) -> None:
        """Make the offer of the next poll."""
        self.free, self.full_models = self._current(accepts_tasks)

    def is_outdated(self, *, accepts_tasks: bool) -> bool:
        """Whether the poll offers no slots, and a new one would offer something else."""
        return self.free == 0 and self._current(accepts_tasks) != (0, self.full_models)

    def has_spare(self) -> bool:
        """Whether the worker accepts a task that it did not request. Splits alone never fill a
        worker, since they pause for another task."""
        has_only_splits = all(task.lease.is_dataset for task in self._unfinished())
        return self._prefetch.has_spare(self._unfinished_us()) or (has_only_splits and self.full_models is not None)

    def take(self, lease: Lease, cost_us: int) -> bool:
        """Whether there is room for this leased task."""
        is_here = any(task.lease.input_blocks == lease.input_blocks for task in self._tasks)
        fetch_bytes = 0 if is_here else lease.input_size
        has_room = self._prefetch.take(cost_us, self._unfinished_us(), len(self._tasks), fetch_bytes=fetch_bytes)
        is_offered = lease.is_dataset and self.full_models is not None
        return has_room or is_offered or self.has_spare()

    def _current(self, accepts_tasks: bool) -> tuple[int, list[str] | None]:
        """`free` and `full_models` of a poll that was sent now."""
        if not accepts_tasks:
            return 0, None
        self._count_usable_slots()
        unfinished, held = self._unfinished(), len(self._tasks)
        free = self._prefetch.free([task.state.cost_us for task in unfinished], held)
        splits = [task.lease.model for task in unfinished if task.lease.is_dataset]
        return free, self._prefetch.full_models(Counter(splits), held) if splits else None

    def _count_usable_slots(self) -> None:
        """With fixed threads, each model can use all slots."""
        if not self._threads:
            hosts = (self._hosts.get(key) for key in {key for task in self._tasks for key in task.models})
            self._prefetch.slots = max(1, min(self._slots, sum(host.processes_max for host in hosts if host)))

    def _unfinished(self) -> list[Task]:
        return [task for task in self._tasks if task.state.needs_slot]

    def _unfinished_us(self) -> list[int]:
        """The estimated durations of the tasks that still need a slot; 0: unknown."""
        return [task.state.cost_us for task in self._unfinished()]
