# `model.setup`: collects the progress of the workers that are setting up a model, for a client that
# waits for the deploy. `model.restart`: sets a model up again, node by node. `model.try-load`:
# shows that a model which was started loads, since a worker may be ready without a process.
from __future__ import annotations

from typing import Final

from idunno.base.errors import Conflict, IdunnoError, ModelFailed, NotReady, PermissionDenied
from idunno.coordinator.state_machine.reading import owns
from idunno.coordinator.state_machine.reservations import may_be_worker
from idunno.coordinator.state_machine.schema.records import awaits_example
from idunno.features.audit.service import record_change
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.applications import ByVersion
from idunno.scheduler.api.calls import ByModel
from idunno.scheduler.api.setup import RESTART, SETUP, TRY_LOAD, AskSetup, LoadProgress, Restarted, Setup
from idunno.wire.calls import Call, Empty, Method, Role, left_s
from idunno.worker.proofs import Proofs

ASKED_MAX: Final = 100
ASK_S: Final = 1.0
RESTART_HERE: Final = Method("node.restart-model", ByVersion, Empty, Role.NODE)
TRY_LOAD_HERE: Final = Method("node.try-load", ByVersion, LoadProgress, Role.NODE)


class ModelSetups:
    """The handlers of these RPCs. The called node asks the workers."""

    def __init__(self, node: NodeContext, proofs: Proofs) -> None:
        self._node, self._proofs = node, proofs
        node.server.register(SETUP, self._setup)
        node.server.register(RESTART, self._restart)
        node.server.register(RESTART_HERE, self._restart_here)
        node.server.register(TRY_LOAD, self._try_load)
        node.server.register(TRY_LOAD_HERE, self._try_load_here)

    async def _setup(self, call: Call[AskSetup]) -> Setup:
        model, version = call.request.model, call.request.version
        if call.request.own:
            step, *notices = self._proofs.agent.progress(model, version).split("\n")
            return Setup({self._node.name: step} if step else {}, notices)
        record = self._node.machine.registry.version(model, version)
        workers = record.workers if record else ()
        nodes = [worker.node for worker in workers if worker.state == "assigned" or (record and record.needs.gpus)]
        request = AskSetup(model, version, own=True)
        # The state of the model reports a lost worker.
        setups, _ = await self._node.call_all(nodes[:ASKED_MAX], SETUP, request, timeout_s=ASK_S)
        steps = {name: step for setup in setups.values() for name, step in setup.steps.items()}
        return Setup(steps, sorted({notice for setup in setups.values() for notice in setup.notices}))

    async def _restart(self, call: Call[ByModel]) -> Restarted:
        """Failed workers go first, so that they can serve while the others restart."""
        model, machine = call.request.model, await self._node.cluster.read(left_s(call))
        serving, present = machine.registry.get(model), machine.roster.present_nodes()
        if not owns(machine, call.actor, model):
            raise PermissionDenied(f"only the owners of {model} and admins may restart it: ask {serving.owner}")
        machine.registry.check_not_stopped(model)
        versions = [one for one in machine.requested_versions(model) if not awaits_example(one)]
        steps = [
            (one.version, worker)
            for one in versions
            for worker in one.workers
            if worker.node in present and may_be_worker(machine, model, one.version, worker.node)
        ]
        if not steps:
            raise Conflict(f"{model} has no worker that could restart it: see `idunno explain {model}`")
        await record_change(self._node.cluster, call, "model.restart", model, owner=serving.owner)
        done, errors = set[str](), list[str]()
        for version, worker in sorted(steps, key=lambda step: step[1].state == "ready"):
            name = machine.roster.name(worker.node)
            try:
                await self._node.peers.to(worker.node).call(
                    RESTART_HERE, ByVersion(model, version), timeout_s=left_s(call)
                )
                done.add(name)
            except IdunnoError as error:
                errors.append(f"{name} could not restart version {version}: {error}")
                if worker.state == "ready":  # the next node might lose its processes too
                    break
        if errors:
            where = f"restarted only on {', '.join(sorted(done))}" if done else "was not restarted"
            raise ModelFailed(f"{model} {where}: {errors[-1]}; see `idunno logs --model {model}`")
        return Restarted(sorted(done))

    async def _restart_here(self, call: Call[ByVersion]) -> Empty:
        await self._proofs.restart((call.request.model, call.request.version))
        return Empty()

    async def _try_load(self, call: Call[ByModel]) -> LoadProgress:
        model, machine = call.request.model, await self._node.cluster.read(left_s(call))
        serving, present = machine.registry.get(model), machine.roster.present_nodes()
        if not owns(machine, call.actor, model):  # an error may quote its log
            raise PermissionDenied(f"only the owners of {model} and admins may start it: ask {serving.owner}")
        machine.registry.check_not_stopped(model)
        ready = [worker.node for worker in serving.workers if worker.state == "ready" and worker.node in present]
        if ready:
            worker = self._node.peers.to(ready[0])
            return await worker.call(TRY_LOAD_HERE, ByVersion(model, serving.version), timeout_s=left_s(call))
        if serving.failures:
            raise _not_loaded(model, serving.failures[-1])
        return LoadProgress(serving.reason or "its workers are away")

    async def _try_load_here(self, call: Call[ByVersion]) -> LoadProgress:
        model, version, agent = call.request.model, call.request.version, self._proofs.agent
        try:
            await agent.wake(model, version, ASK_S)
        except (NotReady, ModelFailed) as error:
            if (host := agent.host(model, version)) is not None and host.state == "failed":
                raise _not_loaded(model, f"{self._node.name}: {host.error}") from None
            return LoadProgress(str(error))
        return LoadProgress()


def _not_loaded(model: str, why: str) -> ModelFailed:
    return ModelFailed(f"{model} is started, but does not load ({why}): see `idunno logs --model {model}`")
