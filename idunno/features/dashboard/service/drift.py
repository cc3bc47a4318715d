# Tracks which models have drifted, for the model list.
#
# Rule 1: each report needs all nodes, so models are polled one at a time, only while a page is
#         open, and for a small share of the time.
from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from idunno.base.errors import NotFound
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.features.drift.api import Drift

AGAIN_S: Final = 300.0
TIME_SHARE: Final = 0.003
PAUSE_MAX_S: Final = 60.0
COLUMNS_NAMED: Final = 3


class DriftTracker:
    def __init__(self, machine: ClusterStateMachine, drift: Callable[[str], Awaitable[Drift]]) -> None:
        self._machine, self._drift = machine, drift
        self.by_model: dict[str, str] = {}
        """The columns that drifted on the newest day."""
        self._polled_s: dict[str, float] = {}
        self._due_s = 0.0

    def record(self, drift: Drift) -> None:
        """Call it with each report, whoever requested it."""
        self.by_model[drift.model] = _columns(drift)

    def is_due(self) -> bool:
        return asyncio.get_running_loop().time() >= self._due_s

    async def poll(self) -> None:
        """Poll the next model."""
        loop = asyncio.get_running_loop()
        began_s, self._due_s = loop.time(), math.inf
        try:
            models = [record.model for record in self._machine.registry.each()]
            self._polled_s = {model: self._polled_s.get(model, -math.inf) for model in models}
            self.by_model = {model: columns for model, columns in self.by_model.items() if model in self._polled_s}
            model = min(models, key=self._polled_s.__getitem__, default=None)
            if model is not None and began_s >= self._polled_s[model] + AGAIN_S:
                self._polled_s[model] = began_s
                with suppress(NotFound):  # it has just been undeployed
                    await self._drift(model)
        finally:
            self._due_s = loop.time() + min(PAUSE_MAX_S, (loop.time() - began_s) / TIME_SHARE)


def _columns(drift: Drift) -> str:
    """Uses the newest day that was compared: a day that has just begun has too few rows."""
    newest = next((day for day in drift.days if day.compared), None)
    names = [difference.column for difference in newest.differences] if newest is not None else []
    more = f" and {len(names) - COLUMNS_NAMED} more" if len(names) > COLUMNS_NAMED else ""
    return ", ".join(names[:COLUMNS_NAMED]) + more
