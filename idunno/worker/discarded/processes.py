"""A process whose files its node follows, from its load until its set is inspected."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass, field
from typing import Any, Final

from msgspec.structs import replace

from idunno.base.errors import DiskFailed, NotReady
from idunno.ipc.masking import Mask
from idunno.sandbox.child.container_usage import UsageFile
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.worker.discarded.folders import SetFolder, described
from idunno.worker.discarded.records import SetRecord, with_files_of
from idunno.worker.processes.runner import Runner

log = logging.getLogger("idunno.worker")

LISTING_S: Final = 30.0
"""The time that a container's supervisor has to look at its files."""
LISTING_POLL_S: Final = 0.02


@dataclass(slots=True)
class AppProcess:
    """Without a `runner`, it has ended with an earlier run of the node."""

    record: SetRecord
    folder: SetFolder  # until it is renamed
    runner: Runner | None = None
    sandbox: Sandbox | None = None
    mask: Mask | None = None
    is_inspected: asyncio.Event = field(default_factory=asyncio.Event)
    has_loaded: bool = False
    is_web: bool = False
    lacks_files: bool = False  # it is stopped because a volume has those of another process
    _on_disk: asyncio.Lock = field(default_factory=asyncio.Lock)  # held while its folder or record changes
    _clean_ns: int = 0  # its container had no data when its files had last changed at this time

    @property
    def is_serving(self) -> bool:
        return self.runner is not None and self.runner.alive and not self.runner.is_stopping

    @property
    def has_exited(self) -> bool:
        return self.runner is None or not self.runner.alive

    @property
    def has_only_stood_in(self) -> bool:
        """An app that saves at its exit gets its volume after the next process has started. Without
        a request, that one saves an empty state, which nobody should be told to put back."""
        has_had_request = self.runner is None or self.runner.last_request_s > 0
        return self.lacks_files and self.is_web and not (has_had_request or self.record.has_data)

    @property
    def changed_ns(self) -> int:
        """When its container's files last changed, as far as is known; 0 in the sandbox."""
        container = None if self.sandbox is None else self.sandbox.container
        return 0 if container is None else container.usage.changed_ns()

    async def change(self, **fields: Any) -> None:
        """Change its record, also for the node's next start if that is possible."""
        if (record := replace(self.record, **fields)) == self.record:
            return
        self.record = record
        try:
            async with self._on_disk:
                await self.folder.store(self.record)
        except DiskFailed as error:
            log.warning("record of a process not written", extra={"model": record.model, "error": str(error)})

    async def on_found(self, found: SetRecord, scratch: list[str]) -> None:
        """Take over the result of `surveyed`, unless the process has ended or got a loan since."""
        if not (self.has_exited or self.record.lent_by):
            self.record = with_files_of(self.record, found)
            await self.change(scratch=scratch, why_not_taken=self.record.why_not_taken if found.has_data else "")

    async def move_to(self, folder: SetFolder) -> None:
        """Raises DiskFailed."""
        async with self._on_disk:
            if self.folder.path != folder.path:
                await self.folder.rename(folder.path)
                self.folder = folder

    async def surveyed(self, *, is_thorough: bool) -> SetRecord:
        """Its record, with what it has written by now. Only if it `is_thorough` does that include
        a container's last seconds. Raises IdunnoError."""
        assert self.sandbox is not None
        if (container := self.sandbox.container) is not None and is_thorough:
            await _catch_up(container.usage)
        changed_ns = self.changed_ns
        if container is not None and changed_ns <= max(self._clean_ns, self.record.loaded_ns):
            return replace(self.record, has_data=False)  # a survey of its layer would need a helper
        summary = await self.folder.summary(self.record.loaded_ns)
        record = described(self.record, summary, self.mask)
        self._clean_ns = 0 if record.has_data else changed_ns
        return record


async def _catch_up(usage: UsageFile) -> None:
    """Have a container's supervisor look at its files, which it rarely does at rest."""
    now_s = asyncio.get_running_loop().time
    number, deadline_s = usage.ask_for_changes(), now_s() + LISTING_S
    while usage.answered() < number:
        if usage.is_closed or now_s() >= deadline_s:
            raise NotReady(f"its container has ended, or its files were not listed within {LISTING_S:g} s")
        await asyncio.sleep(LISTING_POLL_S)
