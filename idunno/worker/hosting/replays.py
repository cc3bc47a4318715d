# What a host needs to try a new version on rows of the serving one (features/replay/service.py).
from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from idunno.base.errors import ModelFailed
from idunno.models.signature import Signature
from idunno.worker.processes.runner import Runner


class VersionRefused(ModelFailed):
    """The version must not serve, on any worker."""


class PendingReplay(Protocol):
    """`new`: the signature of the new version."""

    has_rows: bool

    async def run(self, runner: Runner, new: Signature | None) -> None:
        """Replay the rows. The caller must then end the process, because it has seen them."""
        ...

    def conclude(self, new: Signature | None) -> bytes:
        """The result, for the version's record. Raises VersionRefused."""
        ...


type PrepareReplay = Callable[[str, int], Awaitable[PendingReplay | None]]
"""By model and version. None: it needs no replay."""
