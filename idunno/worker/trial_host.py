# Sets up a version that is assigned to other workers, to learn whether it would run here.
#
# Rule 1: A trial serves nothing, and evicts no model that is in use.
# Rule 2: Machines differ in size, so a lack of memory or disk counts as a failure only if this node
#         has failed as a worker of the version.
from __future__ import annotations

import logging
from typing import Final

from idunno.base.errors import Exhausted, IdunnoError, NotReady
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.runner import ModelDied

log = logging.getLogger("idunno.worker")

SIZE_LIMITS: Final = ("model_memory in node.toml", "_disk in node.toml", "the disk is nearly full")
"""A sandbox reports the limit that it has enforced only in words."""


class TrialHost(ModelHost):
    """A host on which `run` is called instead of `start`. The caller closes it."""

    async def run(self, *, was_worker: bool) -> None:
        """Raises IdunnoError if the version cannot be set up."""
        try:
            await self._try(was_worker=was_worker)
        except IdunnoError as error:
            if was_worker or not _lacks_room(error):
                raise
            log.info("no room to try the model", extra={"model": self.assignment.model})

    async def _try(self, *, was_worker: bool) -> None:
        self._signature_file = await self._register()
        failure = self._loader.failures.get(self.key)
        has_effects = bool(self.assignment.access.ports)
        if self._loader.is_proved(self.key) or (has_effects and not was_worker):
            return
        if was_worker and not self._loader.memory.resident:  # alone, a model may exceed the limit
            await self._loader.reserve(self.key)
        elif not (await self._loader.evict_idle_for(self.key) and self._loader.try_reserve(self.key)):
            if was_worker and failure is not None:
                raise NotReady(failure.error)
            raise Exhausted("the memory for models is in use: see `idunno assignments`")
        self.signature = await self._signature_file.read()
        await self._files.pin()
        async with self._private_process() as runner:
            if was_worker:
                self._measure(runner)
                self._loader.memory.check_limit(self.key)
        self._loader.record_load(self.key, self._processes.load_ms)


def _lacks_room(error: IdunnoError) -> bool:
    was_killed = isinstance(error, ModelDied) and error.killed  # by the kernel, for memory
    return was_killed or isinstance(error, Exhausted) or any(limit in str(error) for limit in SIZE_LIMITS)
