# What the workers report of the versions that sleep when they are idle.
#
# Rule 1: This is not in the log. A worker that has not reported a version is not known to sleep.
# Rule 2: A task wakes a second worker only if the first would not finish the work before that one
#         has loaded.
from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.messages import Key, Sleeper
from idunno.scheduler.core.dispatch.leases import Worker

OBSTACLE_MAX: Final = 300
"""In characters. It may quote an error, and every list of models has it."""


class Sleepers:
    def __init__(self) -> None:
        self._by_node: dict[NodeId, dict[Key, Sleeper]] = {}
        self._wake_ms: dict[str, dict[int, int]] = {}  # by model and version; it outlasts the workers

    def on_poll(self, node: NodeId, reports: Iterable[Sleeper]) -> None:
        before = self._by_node.get(node, {})
        now = self._by_node[node] = {(one.model, one.version): _shortened(one) for one in reports}
        for key, one in now.items():
            is_new = key not in before or before[key].wake_ms != one.wake_ms
            if one.wake_ms and is_new:
                self._wake_ms.setdefault(one.model, {})[one.version] = one.wake_ms

    def lost(self, node: NodeId) -> None:
        self._by_node.pop(node, None)

    def keep_only(self, model: str, versions: Collection[int]) -> None:
        """Forget the model's other versions."""
        if kept := {version: ms for version, ms in self._wake_ms.pop(model, {}).items() if version in versions}:
            self._wake_ms[model] = kept

    def report(self, node: NodeId, key: Key) -> Sleeper | None:
        """None: the version never sleeps there, or the worker has not said."""
        reports = self._by_node.get(node)
        return reports.get(key) if reports else None

    def is_asleep(self, node: NodeId, key: Key) -> bool:
        report = self.report(node, key)
        return report is not None and report.is_asleep

    def wake_ms(self, key: Key) -> int:
        """How long the version's last start took on any worker; 0: not known."""
        return self._wake_ms.get(key[0], {}).get(key[1], 0)


def _shortened(report: Sleeper) -> Sleeper:
    return replace(report, obstacle=report.obstacle[:OBSTACLE_MAX]) if report.obstacle else report


def backlog_ms(workers: Sequence[Worker], model: str, ready: int, query_us: int, now_ms: int) -> float | None:
    """How long these workers need for the model's `ready` tasks, to judge by those that they have.
    None: they have none."""
    leases = [lease for worker in workers for lease in worker.leases.values() if lease.head.model == model]
    if not leases:
        return None
    task_ms = max(max(lease.queries * query_us / 1000, lease.computing_ms(now_ms)) for lease in leases)
    return ready * task_ms / sum(worker.slots for worker in workers)
