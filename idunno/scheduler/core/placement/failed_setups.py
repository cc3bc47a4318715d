# The backoff of workers that could not set a model up.
#
# Rule 1: A worker may have lacked memory, disk or processes only for a while. So it may try again
#         after a pause, which doubles each time. Each try costs two log entries.
# Rule 2: This is soft state: a new scheduler begins with the first pause.
from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import ModelRecord

PAUSE_FIRST_MS: Final = 5_000
PAUSE_MAX_MS: Final = 40_000
"""Leaves time for the try, so that a model serves within a minute of a repair."""


class _Backoff(msgspec.Struct):
    pause_ms: int = 0
    retry_ms: int | None = None  # None: the worker is trying now


class FailedSetups:
    """Times are in ms of one steady clock."""

    def __init__(self) -> None:
        self._failed: dict[str, dict[tuple[int, NodeId], _Backoff]] = {}  # by model, then by version

    def changed(self, model: str, versions: Iterable[ModelRecord], now_ms: int) -> None:
        """Record the present versions of the model."""
        old, now = self._failed.pop(model, {}), dict[tuple[int, NodeId], _Backoff]()
        for key, state in (((one.version, w.node), w.state) for one in versions for w in one.workers):
            known = old.get(key)
            if state == "failed":
                known = known or _Backoff()
                if known.retry_ms is None:
                    known.pause_ms = min(PAUSE_MAX_MS, 2 * known.pause_ms or PAUSE_FIRST_MS)
                    known.retry_ms = now_ms + known.pause_ms
                now[key] = known
            elif state == "assigned" and known is not None:
                known.retry_ms = None
                now[key] = known
        if now:
            self._failed[model] = now

    def due(self, now_ms: int) -> dict[tuple[str, int], set[NodeId]]:
        """The workers that may try again, by model and version. Each is named only once per pause,
        because its try may not be wanted now."""
        found: dict[tuple[str, int], set[NodeId]] = {}
        for model, workers in self._failed.items():
            for (version, node), failed in workers.items():
                if failed.retry_ms is not None and now_ms >= failed.retry_ms:
                    found.setdefault((model, version), set()).add(node)
                    failed.retry_ms = now_ms + failed.pause_ms
        return found
