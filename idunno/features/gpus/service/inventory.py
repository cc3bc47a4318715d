"""The GPUs that a node has found. After a boot, the driver or a device file may appear late.

Rule 1: A discovery with a problem is repeated, less and less often, and whenever `doctor` asks.
Rule 2: A GPU that was usable stays offered, since models may run on it.
Rule 3: A process that hangs in the driver has no successor.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from idunno.base.tasks import in_thread
from idunno.features.gpus.core.settings import Discovered
from idunno.models.hosted.devices import Gpu

log = logging.getLogger("idunno.node")

PAUSE_MIN_S: Final = 2.0
PAUSE_MAX_S: Final = 300.0
"""Some problems last, such as a card with MIG, and each discovery starts a process."""
PAUSE_GROWTH: Final = 1.25
"""So a GPU is found within a quarter of the time for which it was missing."""


class GpuInventory:
    """The GPUs found so far. `discover` blocks. `offer` gets all usable ones when more appear."""

    def __init__(
        self, found: Discovered, discover: Callable[[], Discovered], offer: Callable[[tuple[Gpu, ...]], None]
    ) -> None:
        self.found, self._discover, self._offer = found, discover, offer
        self._discovering = asyncio.Lock()

    async def complete(self) -> None:
        """Log the problems, and return once there is nothing more to look for."""
        _log_problems(self.found.all_problems)
        pause_s = PAUSE_MIN_S
        while self._may_improve:
            await asyncio.sleep(pause_s)
            await self.refresh()
            pause_s = min(pause_s * PAUSE_GROWTH, PAUSE_MAX_S)

    async def refresh(self) -> None:
        """Repeat the discovery, if it has had a problem."""
        async with self._discovering:
            if not self._may_improve:
                return
            before = self.found
            self.found = before.updated(await in_thread(self._discover))
        _log_problems([one for one in self.found.all_problems if one not in before.all_problems])
        if self.found.usable != before.usable:
            log.info("more GPUs found", extra={"gpus": len(self.found.usable)})
            self._offer(self.found.usable)

    @property
    def _may_improve(self) -> bool:
        return bool(self.found.all_problems) and not self.found.has_hung


def _log_problems(problems: list[str]) -> None:
    for problem in problems:
        log.warning("GPU not used", extra={"error": problem})
