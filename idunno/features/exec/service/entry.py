"""The node that a client has reached. It chooses the worker of a command, and relays its stream."""

from __future__ import annotations

import asyncio
from typing import Final

from idunno.base.errors import NotReady
from idunno.base.ids import NodeId
from idunno.base.tasks import abandon
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.features.exec.api import EXEC, ExecRequest, ExecResult
from idunno.features.exec.core import check_command, version_for
from idunno.features.exec.service.worker import ASK_S, OWN_EXEC, OWN_STATE, READ_S, WAKE_S, Attempt
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Call, Lane, Stream, left_s

CHOICES_MAX: Final = 10
PAUSE_S: Final = 0.5


class ExecEntry:
    """The handler of `idunno exec`, which it registers."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        node.server.register(EXEC, self._run)

    async def _run(self, call: Call[ExecRequest]) -> ExecResult:
        """A deploy or a move may take the chosen container away before the command has started."""
        check_command(call.request.command)
        left_at_end_s = max(2 * PAUSE_S, left_s(call) - WAKE_S)
        for _ in range(CHOICES_MAX):
            attempt = await self._attempt(call)
            if attempt.result is not None:
                return attempt.result
            if left_s(call) < left_at_end_s:
                break
            await asyncio.sleep(PAUSE_S)
        raise NotReady(f"the command has not started: {attempt.why_not_started}")

    async def _attempt(self, call: Call[ExecRequest]) -> Attempt:
        machine = await self._node.cluster.read(min(READ_S, left_s(call)))
        version = version_for(machine, call.actor, call.request.model)
        if why := fitting.why_volume_is_away(machine, version.model):
            raise NotReady(f"{version.model} has no running container, because {why}")
        if (node := await self._choose(version)) is None:
            return Attempt(why_not_started=f"no worker of it responds: see `idunno models {version.model}`")
        worker = self._node.peers.to(node, Lane.BULK)
        async with worker.open(OWN_EXEC, call.request, timeout_s=left_s(call), actor=call.actor) as stream:
            inputs = asyncio.create_task(_pass_input(call, stream))
            try:
                while (item := await stream.receive()) is not None:
                    await call.send(item.body, item.note)
                return await stream.response()
            finally:
                await abandon(inputs)  # the output reports any failure of either connection

    async def _choose(self, version: ModelRecord) -> NodeId | None:
        """The first worker that has a container, or else the first that can start one."""
        alive = {member.node for member in self._node.members() if member.is_alive}
        ready_first = sorted(version.workers, key=lambda one: one.state != "ready")
        workers = [one.node for one in ready_first if one.node in alive]
        states, _ = await self._node.call_all(workers, OWN_STATE, ByModel(version.model), timeout_s=ASK_S)
        return max(
            (node for node in workers if node in states), key=lambda node: states[node].has_container, default=None
        )


async def _pass_input(call: Call[ExecRequest], stream: Stream[Attempt]) -> None:
    while (item := await call.receive()) is not None:
        await stream.send(item.body, item.note)
