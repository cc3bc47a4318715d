"""The node that a client has reached. It chooses the worker of a command, and relays its stream."""

from __future__ import annotations

import asyncio

from idunno.base.errors import Incompatible, NotReady
from idunno.base.ids import NodeId
from idunno.base.tasks import abandon
from idunno.base.text import some_of
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.features.exec.api import EXEC, ExecRequest, ExecResult
from idunno.features.exec.core import check_command, version_for
from idunno.features.exec.service.worker import ASK_S, OWN_EXEC, OWN_STATE, READ_S
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Call, Lane, Stream, left_s


class ExecEntry:
    """The handler of `idunno exec`, which it registers."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        node.server.register(EXEC, self._relay)

    async def _relay(self, call: Call[ExecRequest]) -> ExecResult:
        check_command(call.request.command)
        machine = await self._node.cluster.read(min(READ_S, left_s(call)))
        worker = self._node.peers.to(
            await self._choose(version_for(machine, call.actor, call.request.model)), Lane.BULK
        )
        async with worker.open(OWN_EXEC, call.request, timeout_s=left_s(call), actor=call.actor) as stream:
            inputs = asyncio.create_task(_pass_input(call, stream))
            try:
                while (item := await stream.receive()) is not None:
                    await call.send(item.body, item.note)
                return await stream.response()
            finally:
                await abandon(inputs)  # the output reports any failure of either connection

    async def _choose(self, version: ModelRecord) -> NodeId:
        """The first worker that has a container, or else the first that can start one."""
        machine, model = self._node.machine, version.model
        alive = {member.node for member in self._node.members() if member.is_alive}
        ready_first = sorted(version.workers, key=lambda one: one.state != "ready")
        workers = [one.node for one in ready_first if one.node in alive]
        states, errors = await self._node.call_all(workers, OWN_STATE, ByModel(model), timeout_s=ASK_S)
        if states:
            return max((node for node in workers if node in states), key=lambda node: states[node].has_container)
        if older := [machine.roster.name(node) for node, error in errors.items() if isinstance(error, Incompatible)]:
            raise Incompatible(f"{model} runs on {some_of(older)}, of an earlier release: see `idunno docs upgrade`")
        why = fitting.why_volume_is_away(machine, model) or f"no worker of it responds: see `idunno models {model}`"
        raise NotReady(f"{model} cannot run a command now, because {why}")


async def _pass_input(call: Call[ExecRequest], stream: Stream[ExecResult]) -> None:
    while (item := await call.receive()) is not None:
        await stream.send(item.body, item.note)
