# Tracks which models have drifted, for the model list and the list of problems.
#
# Rule 1: each report needs all nodes, so models are polled one at a time, only on the leader or
#         while a page is open, and for a small share of the time.
from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Final

from idunno.base.errors import NotFound
from idunno.base.text import some_of
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.features.drift.api import Drift

AGAIN_S: Final = 60.0
UNUSED_AGAIN_S: Final = 3_600.0
"""The pause for a model that has had no new rows, version or reference."""
TIME_SHARE: Final = 0.003
PAUSE_MAX_S: Final = 60.0
COLUMNS_NAMED: Final = 3


class DriftTracker:
    def __init__(self, machine: ClusterStateMachine, drift: Callable[[str], Awaitable[Drift]]) -> None:
        self._machine, self._drift = machine, drift
        self.by_model: dict[str, str] = {}
        """The columns that drifted on the newest day."""
        self._polled: dict[str, tuple[float, object]] = {}  # when, and the model's state then
        self._due_s = 0.0

    def record(self, drift: Drift) -> None:
        """Call it with each report, whoever requested it."""
        if (serving := self._machine.registry.find(drift.model)) is not None:
            self.by_model[drift.model] = _columns(drift, serving.version)

    def reset(self) -> None:
        self.by_model, self._polled = {}, {}

    def drifted(self, assumed: Collection[str]) -> list[str]:
        """The models that have drifted. `assumed`: those that count until they are polled."""
        names = sorted(model for model in {*self.by_model, *assumed} if self.by_model.get(model, True))
        return [model for model in names if self._machine.registry.find(model) is not None]

    def is_due(self) -> bool:
        return asyncio.get_running_loop().time() >= self._due_s

    async def poll(self) -> None:
        """Poll the next model."""
        loop = asyncio.get_running_loop()
        began_s, self._due_s = loop.time(), math.inf
        try:
            registry = self._machine.registry
            states = {
                one.model: (one.version, one.reference, registry.rows_done(one.model)) for one in registry.models()
            }
            self._polled = {model: self._polled.get(model, (-math.inf, None)) for model in states}
            self.by_model = {model: columns for model, columns in self.by_model.items() if model in states}
            due = {
                model: at_s + (UNUSED_AGAIN_S if state == states[model] else AGAIN_S)
                for model, (at_s, state) in self._polled.items()
            }
            model = min(due, key=due.__getitem__, default=None)
            if model is not None and began_s >= due[model]:
                self._polled[model] = began_s, states[model]
                with suppress(NotFound):  # it has just been undeployed
                    await self._drift(model)
        finally:
            self._due_s = loop.time() + min(PAUSE_MAX_S, (loop.time() - began_s) / TIME_SHARE)


def _columns(drift: Drift, version: int) -> str:
    """Uses the newest day that was compared: a day that has just begun has too few rows."""
    newest = next((day for day in drift.days if day.compared and day.version == version), None)
    return some_of([difference.column for difference in newest.differences], COLUMNS_NAMED) if newest else ""
