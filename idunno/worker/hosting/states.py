# The states of a model version on a worker (host.py), and the events between them.
from __future__ import annotations

from typing import Final

from idunno.models.timeouts import LOAD_S, TimeoutSettings
from idunno.sandbox.host.limits import megabytes
from idunno.worker.core.model_memory import Key
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.storage.model_files import ModelFiles

TRANSITIONS: Final[dict[str, dict[str, str]]] = {
    "fetching": {"signature read": "asleep", "fetched": "loading", "failed": "failed", "closed": "closed"},
    "loading": {"loaded": "ready", "failed": "failed", "closed": "closed"},
    "ready": {"evicted": "asleep", "died": "restarting", "closed": "closed"},
    "asleep": {"needed": "waking", "closed": "closed"},
    "waking": {"loaded": "ready", "no memory": "waiting for memory", "died": "restarting", "closed": "closed"},
    "waiting for memory": {"retry": "asleep", "closed": "closed"},
    "restarting": {"loaded": "ready", "failed": "failed", "closed": "closed"},
    "failed": {"closed": "closed"},
    "closed": {"closed": "closed"},
}
SERVING_STATES: Final = ("ready", "asleep", "waking")
"""The states in which the worker accepts tasks: an unloaded model is loaded on demand."""
SLOW_LOAD_MS: Final = 10_000
"""After this long, a client that waits for a deploy is told that the model is fetched or loaded."""
PROGRESS_MS: Final = 30_000
"""It is told again at this interval."""


def next_state(state: str, event: str, key: Key) -> str:
    if event not in TRANSITIONS[state]:
        raise AssertionError(f"model {key[0]}: no {event!r} in {state!r}")
    return TRANSITIONS[state][event]


def fetch_progress(fetching_ms: int, size: int) -> str:
    """For a client that waits for a deploy; "" at first."""
    return f"still fetching the model's files ({megabytes(size)})" if fetching_ms >= SLOW_LOAD_MS else ""


def load_progress(loading_ms: int, timeouts: TimeoutSettings) -> str:
    """For a client that waits for a deploy; "" at first."""
    if loading_ms < SLOW_LOAD_MS:
        return ""
    limit = f"{timeouts.default_load_s or LOAD_S:g} s, or its own load timeout"
    if timeouts.load_s:
        limit = f"{timeouts.load_s:g} s"
    after = f" after {loading_ms // PROGRESS_MS * PROGRESS_MS // 1000} s" if loading_ms >= PROGRESS_MS else ""
    return f"still loading the model{after}: that may take {limit}"


def wait_reason(state: str, key: Key, loader: ModelLoader, files: ModelFiles) -> str:
    """Why a version in this state cannot take a request yet."""
    memory, now_ms = loader.memory, loader.now_ms()
    if state == "waking" and memory.models[key].count("stopping") and not memory.models[key].count("starting"):
        return "its last process is still stopping"
    if state in ("waking", "waiting for memory") and not memory.models[key].count("starting"):
        usage = memory.describe_usage() or "by other programs"
        return memory.why_not_beside_caller(key, now_ms) or f"it is waiting for memory, which is in use: {usage}"
    if state == "fetching" or (state == "waking" and not files.is_pinned):
        return "its files are being fetched"
    if state == "closed":
        return "its worker is stopping, or no longer holds it"
    if state == "restarting":
        return "its process died and is restarting"
    return "it could not be set up" if state == "failed" else "it is being loaded"
