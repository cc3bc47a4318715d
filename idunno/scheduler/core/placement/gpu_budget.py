"""Whether versions fit into a worker's GPUs together. Each needs one device, not a part of two."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.messages import Key


@dataclass(frozen=True, slots=True)
class GpuBudget:
    need: Callable[[Key], int] = lambda key: 0
    """The bytes of a version; 0: it runs on the CPU."""
    devices: Callable[[NodeId], Sequence[int]] = lambda node: ()
    """The bytes of each."""

    def fits(self, node: NodeId, key: Key, beside: Iterable[Key]) -> bool:
        """Like the worker, this gives each version the device with the most room."""
        if not self.need(key):
            return True
        free = sorted(self.devices(node)) or [0]
        for need in sorted(map(self.need, {key, *beside}), reverse=True):
            free[-1] -= need
            free.sort()
        return free[0] >= 0


NO_GPUS = GpuBudget()
