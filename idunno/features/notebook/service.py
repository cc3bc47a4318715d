"""Passes the steps of a deploying client to the worker that waits for them. It keeps nothing."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import PermissionDenied
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import deployer_of
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.example_check import CHECK_EXAMPLE, ExampleAnswer, ExampleStep
from idunno.wire.calls import Call, left_s
from idunno.wire.fan_out import ask_all
from idunno.worker.hosting.host import ModelHost

ASK_S: Final = 2.0
CALLS_AT_ONCE: Final = 100


class ExampleService:
    """Has a worker run the steps of an example check."""

    def __init__(self, node: NodeContext, host: Callable[[str, int], ModelHost | None]) -> None:
        self._node, self._host = node, host
        node.server.register(CHECK_EXAMPLE, self._step)

    async def _step(self, call: Call[ExampleStep]) -> ExampleAnswer:
        step = call.request
        record = self._node.machine.registry.version(step.model, step.version)
        if record is None:
            return ExampleAnswer()
        if call.actor.name != deployer_of(record):
            raise PermissionDenied(f"only {deployer_of(record)}, who has deployed this version, may check it")
        if step.node == self._node.id:
            host = self._host(step.model, step.version)
            answer = await host.setup.example.take(step) if host is not None else None
            return ExampleAnswer() if answer is None else replace(answer, node=self._node.id)

        async def ask(node: NodeId) -> ExampleAnswer:
            request = step if step.node else ExampleStep(step.model, step.version, node)
            timeout_s = left_s(call) if step.node else ASK_S
            return await self._node.peers.to(node).call(CHECK_EXAMPLE, request, timeout_s=timeout_s, actor=call.actor)

        nodes = [one.node for one in record.workers if one.state == "assigned" and step.node in ("", one.node)]
        # After an error the client begins again, with whichever worker waits then.
        answers, _ = await ask_all(nodes, ask, at_once=CALLS_AT_ONCE)
        return next((answer for answer in answers.values() if answer.node), ExampleAnswer())
