"""The timeouts of this process's model. Its signature is stored, so it has only model.toml's."""

from __future__ import annotations

import time
from collections.abc import Callable

from idunno.models.signature import Signature, call_timeout_s
from idunno.models.timeouts import TimeoutSettings, how_to_raise

settings = TimeoutSettings()
model = "NAME"
"""These two are set before the model loads."""
load_clock_s: Callable[[], float] = time.monotonic
"""The clock of the load timeout, for all deadlines during a load. While the load waits for a core
or the disk, the agent sets it back once a second."""


def call_s(signature: Signature | None) -> float:
    return settings.call_s or call_timeout_s(signature)


def advice(key: str) -> str:
    """How to raise the timeout that has this key in model.toml."""
    return how_to_raise(key, model)
