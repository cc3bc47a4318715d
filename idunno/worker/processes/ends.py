"""Remembers why this worker's last processes have ended."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from idunno.scheduler.api.processes import ProcessEnd
from idunno.worker.core.held_model import Key
from idunno.worker.processes.reasons import MEMORY_CAUSE, Reason

ENDS_KEPT: Final = 5
LOSS_KEPT_S: Final = 24 * 3_600.0


class ProcessEnds:
    """The last ends of each model, each with its time by the loop's clock."""

    def __init__(self) -> None:
        self._ends: dict[str, deque[tuple[float, ProcessEnd]]] = {}
        self._losses: dict[str, tuple[float, ProcessEnd]] = {}

    def add(self, key: Key, pid: int, reason: Reason, *, had_state: bool) -> None:
        model, version = key
        entry = _now_s(), ProcessEnd(version, pid, reason.cause, reason.text, 0.0, had_state)
        self._ends.setdefault(model, deque(maxlen=ENDS_KEPT)).appendleft(entry)
        if had_state and reason.cause == MEMORY_CAUSE:
            self._losses[model] = entry

    def of(self, model: str) -> list[ProcessEnd]:
        """The newest first."""
        return [_aged(*entry) for entry in self._ends.get(model, ())]

    def lost_states(self) -> list[tuple[str, ProcessEnd]]:
        """The apps with state that were lately ended for memory."""
        losses = ((model, _aged(*entry)) for model, entry in self._losses.items())
        return [(model, end) for model, end in losses if end.ago_s < LOSS_KEPT_S]

    def keep_only(self, is_deployed: Callable[[str], bool]) -> None:
        for model in [model for model in self._ends if not is_deployed(model)]:
            del self._ends[model]
            self._losses.pop(model, None)


def _aged(at_s: float, end: ProcessEnd) -> ProcessEnd:
    return replace(end, ago_s=_now_s() - at_s)


def _now_s() -> float:
    return asyncio.get_running_loop().time()
