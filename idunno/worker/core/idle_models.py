# Chooses which idle models a worker keeps loaded (decision 13).
#
# Rule 1: Only models that are both idle and quick are unloaded for idleness, least recently used
#         first, and only beyond the number that stay.
# Rule 2: A model is quick only if the worker can keep a spare process for it. A kind and
#         environment gets that right once it has SPARE_MODELS_MIN models, and keeps it while it has
#         any, so that no unloaded model loses its spare.
# Rule 3: A model is idle after IDLE_MIN_MS without a call, or twice its longest pause between two
#         calls, up to IDLE_MAX_MS. So regular calls do not load it again and again.
# Rule 4: Only `missing` looks at all models. The rest is called for each model at a restart.
from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container
from typing import Final, NamedTuple

from idunno.sandbox.host.environment import NODES_OWN, Environment
from idunno.worker.core.held_model import Model
from idunno.worker.core.model_memory import Key, ModelMemory

IDLE_MIN_MS: Final = 30_000
IDLE_MAX_MS: Final = 600_000
QUICK_MS: Final = 250
QUICK_FILE_BYTES_MAX: Final = 20_000_000
"""Larger files may have left the caches, and take longer to read than the load that was timed."""
SPARES_MAX: Final = 3
"""Beside the plain one."""
SPARE_MODELS_MIN: Final = 3
"""A spare takes the memory of a small model, so it saves little for fewer."""


class Spare(NamedTuple):
    """What a process has imported before it gets a model. Libraries read `threads` at that time."""

    runtime: str = ""
    environment: Environment = NODES_OWN
    threads: int = 0


PLAIN: Final = Spare()
"""The node's own packages, with onnxruntime imported."""


def is_quick(load_ms: int, file_bytes: int) -> bool:
    """`load_ms`: as in control.Loaded."""
    return 0 < load_ms <= QUICK_MS and file_bytes <= QUICK_FILE_BYTES_MAX


class IdleModels:
    """`budget`: how many stay. Times are those of `memory`. `on_call` names the models that never
    count as idle."""

    def __init__(self, memory: ModelMemory, budget: int, on_call: Callable[[], Container[str]]) -> None:
        self._memory, self._budget, self._on_call = memory, budget, on_call
        self._spare_of: dict[Key, Spare] = {}
        self._counts = Counter[Spare]()  # of the models in `_spare_of`
        self._granted: set[Spare] = set()

    def set_spare(self, key: Key, spare: Spare | None) -> None:
        """The spare in which the model loads quickly; None: there is none."""
        if (old := self._spare_of.pop(key, None)) is not None:
            self._counts[old] -= 1
        if spare is not None:
            self._spare_of[key] = spare
            self._counts[spare] += 1
        if old is not None and not self._counts[old]:
            del self._counts[old]
            self._granted.discard(old)
        for one, count in self._counts.most_common() if len(self._granted) < SPARES_MAX else ():
            if one != PLAIN and count >= SPARE_MODELS_MIN and len(self._granted) < SPARES_MAX:
                self._granted.add(one)

    def surplus(self, now_ms: int) -> list[Key]:
        """The models that may be unloaded, in that order; empty while the budget holds."""
        idle = self._idle(now_ms)
        if len(idle) <= self._budget:
            return []
        return sorted((key for key, one in idle.items() if one.is_loaded), key=lambda key: idle[key].used_ms)

    def may_preload(self, key: Key, now_ms: int) -> bool:
        return not self._is_quick_and_idle(key, now_ms) or len(self._idle(now_ms)) < self._budget

    def missing(self) -> list[Key]:
        """The quick models that are on call, but not loaded."""
        on_call, resident = self._on_call(), self._memory.resident
        return [key for key in self._spare_of if key[0] in on_call and self._is_quick(key) and key not in resident]

    def spares_needed(self) -> set[Spare]:
        """Those of the quick models that are not loaded."""
        loaded = Counter(self._spare_of.get(key) for key in self._memory.resident)
        return {spare for spare in (PLAIN, *self._granted) if self._counts[spare] > loaded[spare]}

    def _is_quick(self, key: Key) -> bool:
        spare = self._spare_of.get(key)
        return spare == PLAIN or spare in self._granted

    def _is_quick_and_idle(self, key: Key, now_ms: int) -> bool:
        return self._is_quick(key) and key[0] not in self._on_call() and _is_idle(self._memory.models[key], now_ms)

    def _idle(self, now_ms: int) -> dict[Key, Model]:
        """Those that have processes."""
        resident = self._memory.resident.items()
        return {key: one for key, one in resident if one.processes and self._is_quick_and_idle(key, now_ms)}


def _is_idle(model: Model, now_ms: int) -> bool:
    if model.kept or model.tasks or model.waiting:
        return False
    return model.asked_ms is None or now_ms - model.asked_ms >= min(max(IDLE_MIN_MS, 2 * model.pause_ms), IDLE_MAX_MS)
