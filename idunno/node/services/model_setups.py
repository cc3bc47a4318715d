# `model.setup`: collects the progress of the workers that are setting up a model, for a client that
# waits for the deploy.
from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.scheduler.api.setup import SETUP, AskSetup, Setup
from idunno.wire.calls import Call, Peers, Registrar

ASKED_MAX: Final = 100
ASK_S: Final = 1.0


class ModelSetups:
    """`progress`: what this node does for a version of a model."""

    def __init__(
        self,
        name: str,
        machine: ClusterStateMachine,
        peers: Peers,
        server: Registrar,
        progress: Callable[[str, int], str],
    ) -> None:
        self._name, self._machine, self._peers, self._progress = name, machine, peers, progress
        server.register(SETUP, self._setup)

    async def _setup(self, call: Call[AskSetup]) -> Setup:
        model, version = call.request.model, call.request.version
        if call.request.own:
            step = self._progress(model, version)
            return Setup({self._name: step} if step else {})
        record = self._machine.registry.version(model, version)
        nodes = [worker.node for worker in record.workers if worker.state == "assigned"] if record else []
        responses = await asyncio.gather(*(self._ask(node, model, version) for node in nodes[:ASKED_MAX]))
        return Setup({name: step for response in responses for name, step in response.steps.items()})

    async def _ask(self, node: NodeId, model: str, version: int) -> Setup:
        try:
            return await self._peers.to(node).call(SETUP, AskSetup(model, version, own=True), timeout_s=ASK_S)
        except IdunnoError:  # the state of the model reports a lost worker
            return Setup()
