"""The states of a model's child process, and the events that lead from each to the next."""

from __future__ import annotations

from typing import Final

TRANSITIONS: Final[dict[str, dict[str, str]]] = {
    "starting": {"ready": "idle", "died": "dead"},
    "idle": {"called": "busy", "died": "dead"},
    "busy": {"responded": "idle", "died": "dead"},
    "dead": {"died": "dead"},
}
