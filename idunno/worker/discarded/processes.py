"""A process whose files its node follows, from its load until its set is inspected."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import NotReady
from idunno.ipc.masking import Mask
from idunno.sandbox.child.container_usage import UsageFile
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.worker.discarded.folders import SetFolder, described
from idunno.worker.discarded.records import SetRecord
from idunno.worker.processes.runner import Runner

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
    _clean_ns: int = 0  # its container had no data when its files had last changed at this time

    @property
    def is_serving(self) -> bool:
        return self.runner is not None and self.runner.alive and not self.runner.is_stopping

    @property
    def has_exited(self) -> bool:
        return self.runner is None or not self.runner.alive

    async def surveyed(self, *, is_thorough: bool) -> SetRecord:
        """Its record, with what it has written by now. Only if it `is_thorough` does that include
        a container's last seconds. Raises IdunnoError."""
        assert self.sandbox is not None
        changed_ns = 0
        if (container := self.sandbox.container) is not None:  # a survey of its layer needs a helper
            if is_thorough:
                await _catch_up(container.usage)
            if (changed_ns := container.usage.changed_ns()) <= max(self._clean_ns, self.record.loaded_ns):
                return replace(self.record, has_data=False)
        record = described(self.record, await self.folder.summary(self.record.loaded_ns), self.mask)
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
