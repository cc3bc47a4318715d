# How many processes of which version each worker keeps loaded, as placement.py has decided.
#
# Rule 1: This is not in the log. A worker repeats it in each poll, and a scheduler that does not
#         know the worker yet takes it over.
# Rule 2: A worker gets no tasks for which it would have to unload what it keeps, as long as another
#         worker has room for them.
from __future__ import annotations

from collections.abc import Callable, Iterable

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.messages import Kept, Key
from idunno.scheduler.core.placement.gpu_budget import NO_GPUS, GpuBudget


class KeptModels:
    def __init__(self, need: Callable[[Key], int], memory: Callable[[NodeId], int], gpus: GpuBudget = NO_GPUS) -> None:
        """`need`: returns the bytes of one process. `memory`: returns a worker's bytes for
        models."""
        self._need, self._memory = need, memory
        self._gpus = gpus
        self._by_node: dict[NodeId, dict[Key, int]] = {}

    def adopt(self, node: NodeId, kept: Iterable[Kept]) -> None:
        for one in kept:
            self.keep(node, (one.model, one.version), one.processes)

    def lost(self, node: NodeId) -> None:
        self._by_node.pop(node, None)

    def keep(self, node: NodeId, key: Key, processes: int) -> None:
        if processes > 0:
            self._by_node.setdefault(node, {})[key] = processes
        elif node in self._by_node:
            self._by_node[node].pop(key, None)

    def transfer(self, old: Key, new: Key) -> None:
        """Another version serves now, and will get as many requests."""
        for kept in self._by_node.values():
            if old in kept:
                kept[new] = max(kept.pop(old), kept.get(new, 0))

    def of(self, node: NodeId) -> list[Kept]:
        return [Kept(*key, processes) for key, processes in sorted(self._by_node.get(node, {}).items())]

    def by_version(self) -> dict[Key, dict[NodeId, int]]:
        found: dict[Key, dict[NodeId, int]] = {}
        for node, kept in self._by_node.items():
            for key, processes in kept.items():
                found.setdefault(key, {})[node] = processes
        return found

    def defers_tasks(self, node: NodeId, key: Key, holders: Iterable[NodeId]) -> bool:
        """Whether the worker leaves the version's tasks to others of its `holders`."""
        return not self._has_room(node, key) and any(self._has_room(other, key) for other in holders)

    def _has_room(self, node: NodeId, key: Key) -> bool:
        kept = self._by_node.get(node)
        if not kept or key in kept:
            return True
        if not self._gpus.fits(node, key, kept):
            return False
        return self._need(key) + sum(self._need(one) * count for one, count in kept.items()) <= self._memory(node)
