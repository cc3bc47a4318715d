# The request counts that gateways have reported recently, as placement and `rates` need them.
#
# Rule 1: A gateway reports once a second, and only if it has received requests.
# Rule 2: The present is the mean of its last two reports, so that one slow second changes nothing.
from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from itertools import pairwise
from typing import Final, NamedTuple

from idunno.base.ids import NodeId
from idunno.scheduler.core.common.messages import Demand, Key
from idunno.scheduler.core.common.rates import WINDOW_MS

RECENT_MS: Final = 2_500
"""The age up to which a report is current: two intervals, and half a second for transit."""
HISTORY_MS: Final = 30_000
"""How long reports are kept. A shorter lull does not scale a model down."""


class Use(NamedTuple):
    """The load of one version on one node."""

    busy: float = 0.0  # processes that compute requests now, on average
    peak: float = 0.0  # the maximum of `busy` within HISTORY_MS
    wait_ms: float = 0.0  # of a row in the queue
    forwarded: float = 0.0  # rows a second that go to other nodes
    is_steady: bool = False  # it had requests in both of the last two seconds
    processes_max: int = 1  # that would fill the cores
    last_ms: int = 0  # when it last had requests


class _Report(NamedTuple):
    at_ms: int
    rows: int
    busy_us: int
    waited_us: int
    waiting: int
    passed: int
    processes_max: int


class RecentDemand:
    """Times are in ms of one steady clock."""

    def __init__(self) -> None:
        self._reports: dict[tuple[Key, NodeId], deque[_Report]] = {}

    def record(self, node: NodeId, demands: Iterable[Demand], now_ms: int) -> None:
        for one in demands:
            rows = sum(rows for _, rows in (*one.computed, *one.calls))
            busy_us = one.calls_us + sum(us * rows for us, rows in one.computed)
            reports = self._reports.setdefault(((one.model, one.version), node), deque(maxlen=2 * HISTORY_MS // 1000))
            reports.append(_Report(now_ms, rows, busy_us, one.waited_us, one.waiting, one.passed, one.processes_max))

    def uses(self, now_ms: int) -> dict[Key, dict[NodeId, Use]]:
        """Also forgets what is older than HISTORY_MS."""
        found: dict[Key, dict[NodeId, Use]] = {}
        for (key, node), reports in list(self._reports.items()):
            while reports and reports[0].at_ms <= now_ms - HISTORY_MS:
                reports.popleft()
            if reports:
                found.setdefault(key, {})[node] = _use(list(reports), now_ms)
            else:
                del self._reports[key, node]
        return found

    def rates(self, now_ms: int) -> dict[str, float]:
        """The rows a second that each model has computed in the last window."""
        rows = Counter[str]()
        for ((model, _), _), reports in self._reports.items():
            rows[model] += sum(one.rows for one in reports if one.at_ms > now_ms - WINDOW_MS)
        return {model: count * 1000 / WINDOW_MS for model, count in rows.items() if count}

    def waiting(self, now_ms: int) -> Counter[str]:
        """The rows of each model that are in queues."""
        rows = Counter[str]()
        for ((model, _), _), reports in self._reports.items():
            if reports[-1].at_ms > now_ms - RECENT_MS:
                rows[model] += reports[-1].waiting
        return rows


def _use(reports: list[_Report], now_ms: int) -> Use:
    recent = [one for one in reports[-2:] if one.at_ms > now_ms - RECENT_MS]
    passed = sum(one.passed for one in recent)
    return Use(
        busy=sum(one.busy_us for one in recent) / 2e6,
        peak=max(first + second for first, second in pairwise([0, *(one.busy_us for one in reports)])) / 2e6,
        wait_ms=sum(one.waited_us for one in recent) / 1000 / max(1, passed + sum(one.rows for one in recent)),
        forwarded=passed / 2,
        is_steady=len(recent) == 2,
        processes_max=reports[-1].processes_max,
        last_ms=reports[-1].at_ms,
    )
