"""The times of a process's orderly stop, and stopped deployments: see `idunno docs config`."""

from __future__ import annotations

from typing import Final

from idunno.base.errors import ModelStopped

WORK_S: Final = 60.0
"""For open requests and background work, before the signal."""
STOP_TIMEOUT_S: Final = 30
VOLUME_STOP_TIMEOUT_S: Final = 120
"""A kill may cut off a file that is being saved."""
STOP_TIMEOUT_MAX_S: Final = 1_800
"""Well within the hour that `restart` waits."""
EXIT_WORK_CUT: Final = 113
"""The exit status of a process that has shut down, but had to cancel work first."""


def stop_timeout_s(setting_s: int, *, has_volume: bool, grace_s: float = 0.0) -> float:
    """The wait after the signal. `setting_s`: 0 if unset. `grace_s`: that of a Compose file."""
    default_s = VOLUME_STOP_TIMEOUT_S if has_volume else STOP_TIMEOUT_S
    return min(max(setting_s or default_s, grace_s), STOP_TIMEOUT_MAX_S)


def stopped_error(model: str) -> ModelStopped:
    """The refusal of a change that would run a stopped deployment."""
    return ModelStopped(f"{model} is stopped: first run `idunno start {model}`")
