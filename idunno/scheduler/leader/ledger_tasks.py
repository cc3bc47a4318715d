# Tells the queues which tasks the ledger calls ready.
from __future__ import annotations

from idunno.base.errors import NotFound
from idunno.coordinator.ports import Cluster
from idunno.scheduler.core.dispatch.health import failed_at
from idunno.scheduler.core.dispatch.queues import NO_NODES, PLAN, FailedOn


class LedgerReady:
    """The queues.Ready of the present state machine."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def attempts(self, job: str, task: int) -> int:
        ledger = self._cluster.machine.ledger
        record = ledger.find(job)
        if record is None:
            return -1
        if task == PLAN:
            return len(record.plan_attempts) if record.state == "planning" else -1
        if record.state != "running":
            return -1
        try:
            found = ledger.task(job, task)
        except NotFound:
            return -1
        return len(found.attempts) if found.state == "ready" else -1

    def failed_on(self, job: str, task: int) -> FailedOn:
        record = self._cluster.machine.ledger.find(job)
        if record is None:
            return NO_NODES
        if task == PLAN:
            return failed_at(record.plan_attempts)
        try:
            return failed_at(self._cluster.machine.ledger.task(job, task).attempts)
        except NotFound:
            return NO_NODES

    def next(self, job: str, after: int) -> int:
        return self._cluster.machine.ledger.next_ready(job, after) if self._is_running(job) else -1

    def count(self, job: str) -> int:
        if not self._is_running(job):
            return 0
        ledger = self._cluster.machine.ledger
        ready = ledger.counts(job).ready
        # The last task of a dataset job waits for all others. New tasks go out in order, so it is
        # enough not to count it.
        return ready - 1 if ready > 1 and ledger.job(job).dataset is not None else ready

    def version(self, model: str, version: int) -> int:
        """Up to state machine version 4 a deploy removes the old version, and its jobs go on with
        the new one."""
        record = self._cluster.machine.registry.version(model, version)
        record = record or self._cluster.machine.registry.find(model)
        return record.version if record is not None else version

    def file_bytes(self, model: str, version: int) -> int:
        record = self._cluster.machine.registry.version(model, version)
        if record is None or record.needs.container:  # an image's size says nothing about its memory
            return 0
        return sum(file.size for file in record.files)

    def _is_running(self, job: str) -> bool:
        record = self._cluster.machine.ledger.find(job)
        return record is not None and record.state == "running"
