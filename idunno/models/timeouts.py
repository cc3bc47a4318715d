# How long a model may take to load, and for one call.
from __future__ import annotations

from collections.abc import Container
from typing import Final, NamedTuple

from idunno.models.hosted.downloads import FETCHED_VARIABLE

CALL_S: Final = 60.0
FETCHED_APP_S: Final = 300.0
"""For a web app with fetched weights: it may load them in a request, or transcribe for minutes."""
LOAD_S: Final = 120.0
"""Enough to load a model of a few GB from a slow disk."""
TIMEOUT_MAX_S: Final = 3_600.0
"""The highest call or load timeout that model.toml may set."""


class Timeouts(NamedTuple):
    call_s: float = CALL_S
    load_s: float = LOAD_S


def how_to_raise(key: str) -> str:
    return f"set {key} = SECONDS in the model's model.toml to allow up to {TIMEOUT_MAX_S:g} s"


def app_timeout_s(own_s: float | None, variables: Container[str]) -> float:
    """That of a web app with these variables. `own_s`: from its model.toml. 0: the default."""
    return own_s or (FETCHED_APP_S if FETCHED_VARIABLE in variables else 0.0)
