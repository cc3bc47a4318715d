# `model.setup`: collects the progress of the workers that are setting up a model, for a client that
# waits for the deploy.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.scheduler.api.setup import SETUP, AskSetup, Setup
from idunno.wire.calls import Call, Peers, Registrar
from idunno.wire.fan_out import ask_all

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
        request = AskSetup(model, version, own=True)
        # The state of the model reports a lost worker.
        setups, _ = await ask_all(
            nodes[:ASKED_MAX], lambda node: self._peers.to(node).call(SETUP, request, timeout_s=ASK_S)
        )
        return Setup({name: step for setup in setups.values() for name, step in setup.steps.items()})
