"""When a deployment with `sleep-after` has been idle for long enough."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Final

BUSY_CORES: Final = 0.2
"""Most web servers at rest use under a hundredth of a core, but Gradio uses nearly a tenth."""
PERIOD_MAX_MS: Final = 5_000
PERIOD_MIN_MS: Final = 2_000
"""CPU use is averaged over half of the idle time, within these bounds."""


class Idleness:
    """The last signs of work of one version on one worker. Times are in ms of one steady clock."""

    def __init__(self, now_ms: int) -> None:
        self.used_ms = self._computed_ms = self._period_ms = now_ms
        self._cpu_s: Mapping[Hashable, float] = {}
        self._period_cpu_s = 0.0

    def on_use(self, at_ms: int) -> None:
        """It has had a request or a task."""
        self.used_ms = max(self.used_ms, at_ms)

    def on_cpu(self, cpu_s: Mapping[Hashable, float], now_ms: int, sleep_after_ms: int) -> None:
        """`cpu_s`: the total of each process. What it used before the first call is its load."""
        self._period_cpu_s += sum(max(0.0, total - self._cpu_s.get(one, total)) for one, total in cpu_s.items())
        self._cpu_s = cpu_s
        length_ms = min(max(sleep_after_ms // 2, PERIOD_MIN_MS), PERIOD_MAX_MS)
        has_computed = self._period_cpu_s >= BUSY_CORES * length_ms / 1000
        if has_computed:
            self.on_computing(now_ms)
        if has_computed or now_ms >= self._period_ms + length_ms:
            self._period_ms, self._period_cpu_s = now_ms, 0.0

    def on_computing(self, now_ms: int) -> None:
        self._computed_ms = now_ms

    def is_unused(self, now_ms: int, sleep_after_ms: int) -> bool:
        return now_ms >= self.used_ms + sleep_after_ms

    def has_computed(self, now_ms: int, sleep_after_ms: int) -> bool:
        """Whether it has used the CPU in the idle time. That is known only after a whole period."""
        return now_ms < self._computed_ms + max(sleep_after_ms, PERIOD_MIN_MS)

    @property
    def computes_by_itself(self) -> bool:
        """Whether no request or task explains its last use of the CPU."""
        return self._computed_ms > self.used_ms + PERIOD_MIN_MS
