"""Running totals of the bytes in the namespace, so that no caller iterates over all files."""

from __future__ import annotations

from collections.abc import Iterable

from idunno.coordinator.state_machine.schema.names import MODELS, SYSTEM, job_of
from idunno.coordinator.state_machine.schema.records import VersionRecord


class Usage:
    """The sizes of all versions, the trash included. It is derived, so no snapshot has it."""

    def __init__(self) -> None:
        self.by_kind = {"files": 0, "jobs": 0, "models": 0, "other": 0}
        self._by_job: dict[str, int] = {}

    def of_job(self, job: str) -> int:
        return self._by_job.get(job, 0)

    def count(self, name: str, versions: Iterable[VersionRecord], sign: int) -> None:
        """Add these versions of a file (1), or take them out (-1)."""
        size = 0
        for record in versions:
            size += sign * record.size
        if not name.startswith(SYSTEM):
            self.by_kind["files"] += size
        elif (job := job_of(name)) is None:
            self.by_kind["models" if name.startswith(MODELS) else "other"] += size
        else:
            self.by_kind["jobs"] += size
            if left := self._by_job.pop(job, 0) + size:
                self._by_job[job] = left
