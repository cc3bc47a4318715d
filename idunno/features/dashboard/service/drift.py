# Which models had a day that differs, for the list of models.
#
# Rule 1: each answer needs all nodes, so the models are looked at one after another, only while a
#         page is open, and for a small share of the time.
from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from idunno.base.errors import NotFound
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.features.drift.api import Quality

AGAIN_S: Final = 300.0
TIME_SHARE: Final = 0.003
PAUSE_MAX_S: Final = 60.0
COLUMNS_NAMED: Final = 3


class Differences:
    def __init__(self, machine: ClusterStateMachine, quality: Callable[[str], Awaitable[Quality]]) -> None:
        self._machine, self._quality = machine, quality
        self.by_model: dict[str, str] = {}
        """The columns in which the newest day differs."""
        self._looked_s: dict[str, float] = {}
        self._due_s = 0.0

    def heard(self, quality: Quality) -> None:
        """Call it with each report, whoever has asked for it."""
        self.by_model[quality.model] = _columns(quality)

    def is_due(self) -> bool:
        return asyncio.get_running_loop().time() >= self._due_s

    async def look(self) -> None:
        """At the model whose turn it is."""
        loop = asyncio.get_running_loop()
        began_s, self._due_s = loop.time(), math.inf
        try:
            models = [record.model for record in self._machine.registry.each()]
            self._looked_s = {model: self._looked_s.get(model, -math.inf) for model in models}
            self.by_model = {model: columns for model, columns in self.by_model.items() if model in self._looked_s}
            model = min(models, key=self._looked_s.__getitem__, default=None)
            if model is not None and began_s >= self._looked_s[model] + AGAIN_S:
                self._looked_s[model] = began_s
                with suppress(NotFound):  # it has just been undeployed
                    await self._quality(model)
        finally:
            self._due_s = loop.time() + min(PAUSE_MAX_S, (loop.time() - began_s) / TIME_SHARE)


def _columns(quality: Quality) -> str:
    """A day that has just begun says nothing yet, so it is the newest one that was compared."""
    newest = next((day for day in quality.days if day.compared), None)
    names = [difference.column for difference in newest.differences] if newest is not None else []
    more = f" and {len(names) - COLUMNS_NAMED} more" if len(names) > COLUMNS_NAMED else ""
    return ", ".join(names[:COLUMNS_NAMED]) + more
