"""The requests of each model at one node, over time."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from idunno.features.dashboard.core.traffic import Traffic, together

ENTRIES_MAX: Final = 15_000
"""About 5 MB: a day of 100 models that are never idle. With more, the period gets shorter."""


class ModelTraffic:
    """The last `steps` steps of `step_s` each. An idle model takes no room."""

    def __init__(self, step_s: int, steps: int) -> None:
        self._step_s, self._steps = step_s, steps
        self._observed_s: dict[int, float] = {}  # by the number of the step since 1970
        self._models: dict[int, dict[str, Traffic]] = {}  # likewise

    def add(self, by_model: Mapping[str, Traffic], seconds: float, now_s: float) -> None:
        """Count the traffic of the last `seconds`."""
        step = int((now_s - seconds / 2) // self._step_s)
        if step not in self._models:
            self._make_room(step)
            self._observed_s[step], self._models[step] = 0.0, {}
        self._observed_s[step] += seconds
        models = self._models[step]
        for model, traffic in by_model.items():
            models[model] = together([models.get(model, Traffic()), traffic])

    def of(self, model: str) -> dict[int, Traffic]:
        """The model's traffic in each observed step."""
        return {
            step: replace(models.get(model, Traffic()), seconds=self._observed_s[step])
            for step, models in self._models.items()
        }

    def forget(self, model: str) -> None:
        for models in self._models.values():
            models.pop(model, None)

    def _make_room(self, new_step: int) -> None:
        entries = 0
        for step in sorted(self._models, reverse=True):
            entries += len(self._models[step])
            if entries > ENTRIES_MAX or not new_step - self._steps < step < new_step:
                del self._models[step], self._observed_s[step]
