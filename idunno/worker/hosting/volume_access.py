"""A host's interface to the volume of its name. volumes/ implements it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext

from idunno.base.errors import NotReady
from idunno.worker.core.model_memory import Key
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.processes.runner import Runner

type EndProcess = Callable[[Runner], Awaitable[None]]
type Spawn = Callable[[ProcessSpec], Awaitable[Runner]]


class VolumeBusy(NotReady):
    """The version may not start now, through no fault of its own."""


class VolumeAccess:
    """The default: no name has a volume."""

    def is_needed(self, key: Key) -> bool:
        return False

    def obstacle(self, key: Key) -> str:
        """Why the version may not start a process now; "" if it may."""
        return ""

    async def wait(self, key: Key) -> None:
        """Returns when there is no obstacle. Only a task that ends with its host may wait. Raises
        ModelFailed for a new version that would wait in vain."""

    def turn(self, key: Key, end: EndProcess, *, may_wait: bool) -> AbstractAsyncContextManager[bool]:
        """The context for each load, after the process of any other version has ended. `end` will
        do that for this one. It yields whether the load has the volume. Raises VolumeBusy unless it
        `may_wait`."""
        return nullcontext(enter_result=False)

    async def start(self, key: Key, spec: ProcessSpec, spawn: Spawn) -> Runner:
        """Start a process that has the volume, in its turn. Raises IdunnoError."""
        return await spawn(spec)

    def leave(self, key: Key) -> None:
        """The version has no process, and starts none by itself."""
