"""How far one model may get ahead of another when they take turns in memory.

Leads and lags are in ms of fair service: what each model would get in that time if all were loaded.
Two models are within 20 % over a window if the lead swings by at most a fifth of the window. Each
swing costs a load of both, so turns are long enough to make loads cheap, within that bound.
"""

from __future__ import annotations

import math
from typing import Final

from idunno.scheduler.core.common.rates import LONG_WINDOW_MS

ROUND_MAX_MS: Final = 8_000
"""The longest round, in which each model has one turn, unless loads are slow. A minute may cut a
round anywhere, so it must hold more than five."""
ROUND_MIN_MS: Final = 1_000
ROUND_LOADS: Final = 10
"""Up to ROUND_MAX_MS, a round is this many times as long as its loads."""
ROUND_LOADS_MIN: Final = 4
"""Overrides ROUND_MAX_MS, so that slow loads leave most of the time for computing."""
WINDOW_LOADS: Final = 30
"""Such rounds fit into this many times their loads as often as ROUND_MAX_MS fits into a minute."""
PRIOR_MS: Final = 1_000
"""The weight of the speed that is assumed before any is measured."""
HALF_LIFE_MS: Final = 10_000
"""Of measurements of the speed: longer than a round, so that they cover all models."""


def fair_window_ms(loads_ms: int, models: int) -> int:
    """The time over which rates are within 20 %. `loads_ms`: the sum of the models' load times."""
    window_ms = max(LONG_WINDOW_MS, WINDOW_LOADS * loads_ms)
    # Of more than two models, one whose turn is due may have to wait for another's turn as well.
    return window_ms if models <= 2 else 2 * window_ms


def lead_max_ms(loads_ms: int, models: int, workers: float) -> float:
    """The lead over a waiting model at which a turn ends. Leads swing by twice as much."""
    longest_ms = max(ROUND_MAX_MS, ROUND_LOADS_MIN * loads_ms) - loads_ms  # of the computing in a round
    wanted_ms = min((ROUND_LOADS - 1) * loads_ms, longest_ms)
    # Few of many workers switch in a round, so they can afford shorter ones. A model enters its
    # turn behind the others, but the less so the more of them share the round.
    computing_ms = max(ROUND_MIN_MS, wanted_ms / workers, loads_ms)
    return min(computing_ms * (models - 1) / models, longest_ms / 2)


class WorkerSpeed:
    """The work that a worker completes per ms while it is not idle or loading. Work is rows times
    their cost, so the speed does not depend on whose turn it is, unlike a count of rows."""

    def __init__(self) -> None:
        self._work_ms = self._busy_ms = float(PRIOR_MS)  # until it is measured: one process, no overhead

    @property
    def speed(self) -> float:
        return self._work_ms / self._busy_ms

    def on_work(self, work_ms: float) -> None:
        self._work_ms += work_ms

    def on_busy(self, took_ms: float, workers: int) -> None:
        """This many workers have computed for the last `took_ms`."""
        if workers:
            kept = math.pow(0.5, took_ms / HALF_LIFE_MS)
            self._work_ms *= kept
            self._busy_ms = (self._busy_ms + took_ms * workers) * kept
