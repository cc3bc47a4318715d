# How long a model may take to load, and for one call.
from __future__ import annotations

from typing import Final, NamedTuple

CALL_S: Final = 60.0
LOAD_S: Final = 120.0
"""Enough to load a model of a few GB from a slow disk."""
TIMEOUT_MAX_S: Final = 3_600.0
"""The highest call or load timeout that model.toml may set."""


class Timeouts(NamedTuple):
    call_s: float = CALL_S
    load_s: float = LOAD_S


def how_to_raise(key: str) -> str:
    return f"set {key} = SECONDS in the model's model.toml to allow up to {TIMEOUT_MAX_S:g} s"
