# Backup tasks: a second worker also runs a task that is slow.
#
# Rule 1: A task gets a second copy if a worker has nothing to do, has the model loaded, and would
#         have done the task in a third of the time that the first worker has been computing it, as
#         that worker reports. Time for fetching, waiting and loading does not count.
# Rule 2: The first result counts. While both copies live, the end of one only removes it: no
#         attempt ends, and the task is not handed out again.
# Rule 3: `leases` has one copy of each task. If that ends first, the other one takes its place.
# Rule 4: After a copy has failed, the attempt gets no other. A task that hangs wherever it runs
#         would otherwise go from worker to worker, and never use up an attempt.
from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.scheduler.core.dispatch.health import TaskKey
from idunno.scheduler.core.dispatch.leases import Lease, Worker
from idunno.scheduler.core.dispatch.queues import JobHead

STRAGGLER_FACTOR: Final = 3
SLOW_MS: Final = 2_000
"""The time after which a task counts as slow. Workers are checked only once a second."""


class BackupTasks:
    def __init__(self, workers: dict[NodeId, Worker], leases: dict[TaskKey, Lease]) -> None:
        self._workers, self._leases = workers, leases
        self._copies: dict[TaskKey, Lease] = {}

    def lease_at(self, job: str, task: int, node: NodeId) -> Lease | None:
        """The copy of the task that `node` has."""
        for lease in (self._leases.get((job, task)), self._copies.get((job, task))):
            if lease is not None and lease.node == node:
                return lease
        return None

    def add(self, lease: Lease, node: NodeId, now_ms: int) -> Lease | None:
        """Let `node` work on the task, too. None: there are two copies already, or the task has
        ended."""
        key = (lease.head.job, lease.task)
        if lease.ended or lease.reporting or key in self._copies:
            return None
        copy = msgspec.structs.replace(lease, node=node, since_ms=now_ms, computing_from_ms=None)
        self._copies[key] = self._workers[node].leases[key] = copy
        return copy

    def drop_copy(self, lease: Lease, *, has_failed: bool = False) -> bool:
        """This copy has ended without a result. Returns whether it was only removed, because there
        is another one."""
        key = (lease.head.job, lease.task)
        other = self._copies.pop(key, None)
        if other is None:
            return False
        if other is not lease:
            self._leases[key] = other
        self._leases[key].has_failed |= has_failed
        self.detach(key, lease)
        return True

    def end(self, job: str, task: int) -> Lease | None:
        """The task is over. Returns the second copy, if there was one."""
        copy = self._copies.pop((job, task), None)
        if copy is not None:
            self.detach((job, task), copy)
        return copy

    def idle_workers(self) -> list[Worker]:
        return [one for one in self._workers.values() if one.waiting and one.free and one.ready and not one.leases]

    def create(
        self, version: Callable[[JobHead], int], may_take: Callable[[Worker, Lease, int], bool], now_ms: int
    ) -> Iterator[tuple[Lease, int]]:
        """Lease backups of slow tasks to idle workers. Yields each with the model version to
        run."""
        idle = self.idle_workers()
        for lease in self._stragglers(now_ms) if idle else ():
            key = lease.head.model, version(lease.head)
            for worker in idle:
                cost_us = self._cost_us(worker, key)
                if cost_us and lease.computing_ms(now_ms) * 1000 >= STRAGGLER_FACTOR * cost_us * lease.queries:
                    copy = self.add(lease, worker.node, now_ms) if may_take(worker, lease, now_ms) else None
                    if copy is not None:
                        idle.remove(worker)
                        yield copy, key[1]
                        break

    def _stragglers(self, now_ms: int) -> list[Lease]:
        """The tasks that have been computed for long, the longest first."""
        found = [one for one in self._leases.values() if one.computing_ms(now_ms) >= SLOW_MS and not one.has_failed]
        return sorted(found, key=lambda lease: lease.computing_ms(now_ms), reverse=True)

    def _cost_us(self, worker: Worker, key: tuple[str, int]) -> int:
        """What a row costs on that worker; 0: it has not loaded the model, or nobody has measured
        it."""
        here = worker.query_us.get(key)
        if here is None or key[1] not in worker.ready.get(key[0], ()):
            return 0
        return here or min((one.query_us[key] for one in self._workers.values() if one.query_us.get(key)), default=0)

    def detach(self, key: TaskKey, lease: Lease) -> None:
        """Remove this copy from its worker's leases."""
        worker = self._workers.get(lease.node)
        if worker is not None and worker.leases.get(key) is lease:
            del worker.leases[key]
