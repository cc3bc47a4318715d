"""The node that has an app's container. It checks the caller, and starts and watches a command."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.base.errors import LoadFailed, NotReady
from idunno.base.tasks import Tasks
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.features.audit.service import record_change
from idunno.features.exec import core
from idunno.features.exec.api import ExecRequest, ExecResult, Waiting
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Call, Method, Role, left_s, pack
from idunno.worker.caches import cache_writer
from idunno.worker.hosting.host import ModelHost

if TYPE_CHECKING:
    from idunno.features.exec.service.running import RunningCommand

ASK_S: Final = 5.0
READ_S: Final = 30.0
POLL_S: Final = 0.1
WAKE_S: Final = 1_800.0
"""The load has timeouts of its own, which mostly end this wait earlier."""


class State(msgspec.Struct, frozen=True):
    has_container: bool = False


class Attempt(msgspec.Struct, frozen=True):
    """A worker's response. It is tried again only if it has no result, and never after an error."""

    result: ExecResult | None = None
    why_not_started: str = ""


OWN_STATE: Final = Method("model.own-exec-state", ByModel, State, Role.NODE, provisional=True)
OWN_EXEC: Final = Method("model.own-exec", ExecRequest, Attempt, Role.USER)
"""As EXEC, for the user whom the calling node names."""


class ExecWorker:
    """The handlers for commands on this node, which it registers. `background` ends with the
    worker. `containers`: as in node.toml."""

    def __init__(
        self, node: NodeContext, host: Callable[[str, int], ModelHost | None], background: Tasks, containers: str
    ) -> None:
        self._node, self._host, self._background, self._containers = node, host, background, containers
        node.server.register(OWN_STATE, self._state)
        node.server.register(OWN_EXEC, self._run)

    async def _state(self, call: Call[ByModel]) -> State:
        version = self._node.machine.registry.find(call.request.model)
        return State(has_container=version is not None and self._has_container(version))

    async def _run(self, call: Call[ExecRequest]) -> Attempt:
        try:
            running = await self._begin(call)
        except LoadFailed:  # it would fail again
            raise
        except NotReady as error:
            return Attempt(why_not_started=str(error))
        return Attempt(await self._follow(call, running))

    async def _follow(self, call: Call[ExecRequest], running: RunningCommand) -> ExecResult:
        with ExitStack() as unless_detached:
            unless_detached.callback(running.close)
            if (failure := await running.started()) is not None:
                return failure
            if not call.request.detach:
                return await running.attached(call)
            self._background.begin(running.detached(), f"command in {call.request.model}")
            unless_detached.pop_all()
            return running.result()

    async def _begin(self, call: Call[ExecRequest]) -> RunningCommand:
        """Raises IdunnoError if the command has certainly not started."""
        core.check_command(call.request.command)
        machine = await self._node.cluster.read(min(READ_S, left_s(call)))
        version = core.version_for(machine, call.actor, call.request.model)
        container = core.Container(version, self._containers)
        core.check_caller(machine, call.actor, container)  # so that a refused command wakes nothing
        if not self._has_container(version):
            await call.send(note=pack(Waiting(f"waiting for a container of {version.model} on {self._node.name}")))
        try:
            async with asyncio.timeout(min(WAKE_S, left_s(call))):
                host = await self._host_when_set_up(version)
                async with host.awake():
                    return await self._begin_in(host, call, container)
        except TimeoutError:
            raise NotReady(
                f"no container of {version.model} was ready in time: see `idunno models {version.model}`"
            ) from None

    def _has_container(self, version: ModelRecord) -> bool:
        host = self._host(version.model, version.version)
        return host is not None and bool(host.processes.serving)

    async def _host_when_set_up(self, version: ModelRecord) -> ModelHost:
        """Wait through the start of this node, or a restart after a crash. Raises NotReady."""
        while (host := self._host(version.model, version.version)) is None or not host.is_serving:
            now = self._node.machine.registry.get(version.model)
            is_assigned = any(one.node == self._node.id and one.state != "failed" for one in now.workers)
            if now.version != version.version or now.state == "failed" or not is_assigned:
                raise NotReady(f"node {self._node.name} no longer runs version {version.version}: try again")
            await asyncio.sleep(POLL_S)
        return host

    async def _begin_in(self, host: ModelHost, call: Call[ExecRequest], container: core.Container) -> RunningCommand:
        from idunno.features.exec.service.running import RunningCommand  # it would slow the node's start

        process, version = next((one for one in host.processes.serving if one.is_alive), None), container.version
        if process is None or process.revision is None or (commands := process.runner.commands) is None:
            raise NotReady(f"the container of {version.model} has just ended: try again")
        settings = process.revision.settings
        writers = [cache_writer(version.model, folder) for folder in settings.caches.paths] if settings.caches else []
        container = container._replace(ports=settings.ports, cache_writers=writers)
        core.check_caller(self._node.machine, call.actor, container)
        detail = f"{core.program_of(call.request.command)}, in version {version.version} on {self._node.name}"
        await record_change(self._node.cluster, call, "model.exec", version.model, detail, version.owner)
        return await RunningCommand.begin(self._node, call, container, process, commands)
