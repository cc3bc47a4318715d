# Throughput and latency in the form of Clipper's metrics (docs/integrations/older-servers.md).
from __future__ import annotations

import math
from collections import deque
from typing import Final

WINDOWS_S: Final = {"rate_1min": 60.0, "rate_5min": 300.0, "rate_15min": 900.0}
TIMES_KEPT: Final = 512
"""The newest ones. All other requests wait while those of all applications are sorted."""
SHARES: Final = {"min": 0.0, "max": 1.0, "p50": 0.5, "p95": 0.95, "p99": 0.99}


class Meter:
    """`began` and every `now` use the same clock."""

    def __init__(self, began: float) -> None:
        self.count = self.defaults = 0
        self._began = self._last = began
        self._rates = dict.fromkeys(WINDOWS_S, 0.0)  # as they were at `_last`
        self._times_us: deque[int] = deque(maxlen=TIMES_KEPT)

    def add(self, queries: int, seconds: float, now: float, *, is_default: bool) -> None:
        """Record a request with this many queries, which took `seconds`."""
        self._rates = {name: rate + queries / WINDOWS_S[name] for name, rate in self._decayed(now).items()}
        self._last = now
        self.count += queries
        self.defaults += queries * is_default
        self._times_us.append(round(seconds * 1e6))

    def rates(self, now: float) -> dict[str, float]:
        """In queries per second: the mean, and exponential moving averages."""
        return {"rate": self.count / max(now - self._began, 1e-3), **self._decayed(now)}

    def times(self) -> dict[str, int]:
        """Latency quantiles of the newest requests, in microseconds."""
        times = sorted(self._times_us) or [0]
        mean = sum(times) / len(times)
        std = math.dist(times, [mean] * len(times)) / math.sqrt(len(times))
        ranks = {name: times[max(0, math.ceil(share * len(times)) - 1)] for name, share in SHARES.items()}
        return {"size": len(self._times_us), "mean": round(mean), "std_dev": round(std), **ranks}

    def _decayed(self, now: float) -> dict[str, float]:
        return {name: rate * math.exp((self._last - now) / WINDOWS_S[name]) for name, rate in self._rates.items()}
