# How long a model may take to load, and for one call.
from __future__ import annotations

from collections.abc import Container
from typing import Final, NamedTuple

from idunno.models.hosted import config
from idunno.models.hosted.downloads import FETCHED_VARIABLE

CALL_S: Final = 60.0
FETCHED_APP_S: Final = 300.0
"""For a web app with fetched weights: it may load them in a request, or transcribe for minutes."""
LOAD_S: Final = 120.0
"""Enough to load a model of a few GB from a slow disk."""
GPU_LOAD_S: Final = 900.0
"""For a container on GPUs. An engine downloads weights, compiles kernels and records graphs."""
TIMEOUT_MAX_S: Final = config.TIMEOUT_MAX_S
"""The highest call or load timeout that may be set."""
_FLAGS: Final = {"timeout": "--request-timeout", "load_timeout": "--load-timeout"}


class Timeouts(NamedTuple):
    call_s: float = CALL_S
    load_s: float = LOAD_S


class TimeoutSettings(NamedTuple):
    """The timeouts in the settings of a name, which override those of model.toml. 0: not set."""

    call_s: float = 0.0
    load_s: float = 0.0
    default_load_s: float = 0.0  # in place of LOAD_S, so model.toml overrides this one

    @classmethod
    def of(cls, settings: config.ModelConfig, *, has_cards: bool = False) -> TimeoutSettings:
        return cls(float(settings.request_timeout), float(settings.load_timeout), GPU_LOAD_S if has_cards else 0.0)

    def beside(self, own_load_s: float | None) -> TimeoutSettings:
        """With the default as its load timeout, unless it or model.toml has one."""
        return self if self.load_s or own_load_s else self._replace(load_s=self.default_load_s)

    def over(self, own: Timeouts) -> Timeouts:
        return Timeouts(self.call_s or own.call_s, self.load_s or own.load_s)


NO_TIMEOUTS: Final = TimeoutSettings()


def how_to_raise(key: str, model: str) -> str:
    """`key`: that of model.toml."""
    command = f"idunno config {model} {_FLAGS[key]} SECONDS"
    return f"allow up to {TIMEOUT_MAX_S:g} s with `{command}`, which overrides {key} in model.toml"


def app_timeout_s(own_s: float | None, variables: Container[str]) -> float:
    """That of a web app with these variables. `own_s`: as set by its owner. 0: the default."""
    return own_s or (FETCHED_APP_S if FETCHED_VARIABLE in variables else 0.0)
