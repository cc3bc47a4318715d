# Sets up a version that is assigned to other workers, to learn whether it would run here.
#
# Rule 1: A trial serves nothing, and evicts no model that is in use.
# Rule 2: Machines differ in size, so a lack of memory or disk counts as a failure only if this node
#         has failed as a worker of the version.
# Rule 3: Of an app with one process only the packages are tried: a load would be a second process.
# Rule 4: A container is tried only after it has failed here. Else each node would fetch and keep
#         every image, though one needs nothing of the node but Podman, which has its own check.
from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from idunno.base.errors import Exhausted, IdunnoError, NoRoom, NotReady
from idunno.models.signature import Signature
from idunno.sandbox.host.limits import SizeLimit
from idunno.worker.hosting.host import ModelHost
from idunno.worker.processes.life_cycle import Process
from idunno.worker.processes.runner import ModelDied, Runner

log = logging.getLogger("idunno.worker")

type Call = Callable[[Runner, Signature | None], Awaitable[None]]


class TrialHost(ModelHost):
    """A host on which `run` is called instead of `start`. The caller closes it."""

    async def run(self, call: Call, *, was_worker: bool, must_load: bool) -> None:
        """`call` gets its process, if it loads one. `must_load`: even if the load is known to work.
        Raises IdunnoError if the version cannot be set up."""
        if self.assignment.needs.container and not was_worker:
            return
        try:
            await self._try(call, was_worker=was_worker, must_load=must_load)
        except IdunnoError as error:
            if was_worker or not _lacks_room(error):
                raise
            log.info("no room to try the model", extra={"model": self.assignment.model})

    async def prepare(self) -> None:
        """Fetch the version's files, packages and image, with no process. Raises IdunnoError."""
        await self.setup.install()
        await self.files.prefetch()

    async def _try(self, call: Call, *, was_worker: bool, must_load: bool) -> None:
        await self.setup.install()
        failure = self._loader.failures.get(self.key)
        has_effects = bool(self.restarts.settings.ports or self.restarts.settings.links)
        needs_cause = has_effects or bool(self.version.sleep_after_s)  # it is loaded only after a failure here
        is_proved = self._loader.is_proved(self.key) and not must_load
        if self.assignment.has_one_process or is_proved or (needs_cause and not was_worker):
            return
        if (process := await self._reserve(was_worker=was_worker)) is None:
            if was_worker and failure is not None:
                raise NotReady(failure.error)
            raise Exhausted("the memory for models is in use: see `idunno assignments`")
        self.version.signature = await self.version.signature_file.read()
        async with self.setup.private(process):
            if was_worker:
                self._loader.record_need(self.key, process.runner.memory_bytes)
                self._loader.memory.check_limit(self.key)
            await call(process.runner, self.signature)
        self._loader.record_load(self.key, self.starter.load_ms)

    async def _reserve(self, *, was_worker: bool) -> Process | None:
        if was_worker and not self._loader.memory.resident:  # alone, a model may exceed the limit
            return await self._loader.reserve(self.key)
        return self._loader.try_reserve(self.key) if await self._loader.evict_idle_for(self.key) else None


def _lacks_room(error: IdunnoError) -> bool:
    if isinstance(error, ModelDied):
        return error.killed or isinstance(error.exit_reason, SizeLimit)  # the kernel kills for memory
    return isinstance(error, Exhausted | NoRoom)
