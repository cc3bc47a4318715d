"""Why a deployment's processes have ended, as a worker tells it."""

from __future__ import annotations

import msgspec


class ProcessEnd(msgspec.Struct, frozen=True):
    """The end of one process."""

    version: int
    pid: int
    cause: str  # for programs, such as "memory", "sleep" or "crash"
    reason: str  # for users; it has none of the process's output
    ago_s: float
    had_state: bool = False  # it was its app's only process in the cluster
