"""`gpus.check`: each node loads a tiny model on each of its GPUs, exactly as it loads any other,
and starts the driver of each CUDA card in a container.

Rule 1: A reserved card is not tried, and a reservation ends a trial at once.
Rule 2: A trial holds its card as a container does, so the next one starts after its end.
"""

from __future__ import annotations

import asyncio
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import IdunnoError
from idunno.base.ids import Index
from idunno.base.tasks import abandon
from idunno.coordinator.state_machine import reservations
from idunno.coordinator.state_machine.schema.effects import Effect, ModelChanged
from idunno.features.doctor.api import Finding, Findings
from idunno.features.gpus.api import CHECK_GPUS, CHECK_S, TRIAL_S, CheckGpus
from idunno.features.gpus.core import findings
from idunno.features.gpus.core.steps import ContainerTrial, Step, step_in
from idunno.features.gpus.service.containers import try_in_container, why_no_containers
from idunno.features.gpus.service.inventory import GpuInventory
from idunno.ipc.control import Load
from idunno.models.hosted.devices import CUDA, CardHolder, Cards, Gpu
from idunno.node.system.context import NodeContext
from idunno.sandbox.cards.hold import CardHold
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.wire.calls import Call, Empty, Method, Role
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.processes.runner import ProcessRole, RunnerFactory


class OptedIn(msgspec.Struct, frozen=True):
    name: str = ""  # the node's; "": its node.toml names no GPU


ASK_S: Final = 3.0
OPTED_IN: Final = Method("gpus.opted-in", Empty, OptedIn, Role.NODE)
CHECK_OWN: Final = Method("gpus.check-own", Empty, Findings, Role.NODE)
TINY_MODEL: Final = Path(__file__).with_name("tiny")
"""Conv, Relu, Flatten, MatMul and Softmax: CUDA needs cuDNN and cuBLAS for it."""


class GpuChecks:
    """Checks the GPUs of the nodes. `containers`: that setting of node.toml. `unconfined`: why this
    node has no sandbox."""

    def __init__(
        self,
        node: NodeContext,
        inventory: GpuInventory,
        spawn: RunnerFactory,
        sandboxes: Sandboxes,
        *,
        containers: str,
        unconfined: str,
    ) -> None:
        self._node, self._inventory, self._spawn = node, inventory, spawn
        self._sandboxes, self._containers = sandboxes, containers
        self._sandbox = f"off: {unconfined}" if unconfined else "on"
        self._checking = asyncio.Lock()
        self._trials: dict[str, asyncio.Task[list[Finding]]] = {}  # by card
        node.applier.subscribe(self._end_reserved_trials, ModelChanged)
        node.server.register(CHECK_GPUS, self._check_all)
        node.server.register(OPTED_IN, self._opted_in)
        node.server.register(CHECK_OWN, self._check_own)

    async def _check_all(self, call: Call[CheckGpus]) -> Findings:
        # So that a silent node, which `cluster.check` reports, does not take the time of a check.
        alive = [member.node for member in self._node.members() if member.is_alive]
        asked, _ = await self._node.call_all(alive, OPTED_IN, Empty(), timeout_s=ASK_S)
        names = {node: response.name for node, response in asked.items() if response.name}
        responses, errors = await self._node.call_all(names, CHECK_OWN, Empty(), timeout_s=CHECK_S)
        unchecked = [
            Finding("gpus", "warning", f"they were not checked: {error}", "see the other findings", names[node])
            for node, error in errors.items()
        ]
        return Findings([finding for response in responses.values() for finding in response.findings] + unchecked)

    async def _opted_in(self, call: Call[Empty]) -> OptedIn:
        return OptedIn(self._node.name if self._inventory.found.gpus or self._inventory.found.problems else "")

    async def _check_own(self, call: Call[Empty]) -> Findings:
        await self._inventory.refresh()
        general = [
            self._with_one_report(None, [findings.failed(self._node.name, None, Step.DISCOVERY, text)])
            for text in self._inventory.found.problems
        ]
        async with self._checking, asyncio.TaskGroup() as group:
            checks = [group.create_task(self._check(gpu)) for gpu in self._inventory.found.gpus]
        return Findings(list(chain(*general, *(check.result() for check in checks))))

    async def _check(self, gpu: Gpu) -> list[Finding]:
        card = gpu.device.id
        while not (holders := self._holders(card)):
            trial = self._trials[card] = asyncio.create_task(self._try(gpu), name="trial of a GPU")
            try:
                await asyncio.wait([trial])
            finally:
                self._trials.pop(card, None)
                await abandon(trial)
            if not trial.cancelled():
                return self._with_one_report(gpu, trial.result())
        return self._with_one_report(gpu, [findings.reserved(self._node.name, gpu, holders)])

    def _holders(self, card: str) -> list[CardHolder]:
        return reservations.holders(self._node.machine).get((self._node.id, card), [])

    def _end_reserved_trials(self, index: Index, effect: Effect) -> None:
        for card in list(filter(self._holders, self._trials)):
            self._trials.pop(card).cancel()

    async def _try(self, gpu: Gpu) -> list[Finding]:
        name, runs_onnx = self._node.name, self._inventory.found.runs_onnx
        if gpu.problem:
            return [findings.failed(name, gpu, Step.DISCOVERY, gpu.problem)]
        if gpu.device.backend != CUDA:
            return [await try_model(name, gpu, self._spawn)]
        if lacks := await why_no_containers(self._containers):
            if runs_onnx:  # the check of containers reports that
                return [await try_model(name, gpu, self._spawn)]
            trial = ContainerTrial(Step.DISCOVERY, f"the node runs no containers: {lacks}")
            return [findings.of_container(name, gpu, trial, runs_onnx=False)]
        found, hold = [], CardHold(self._sandboxes.directory, Cards((gpu,)))
        try:
            await hold.take()
            if runs_onnx:
                found.append(await try_model(name, gpu, self._spawn))
            trial = await try_in_container(gpu, self._sandboxes, hold.descriptors)
        except OSError as error:
            trial = ContainerTrial(Step.DISCOVERY, str(error))
        finally:
            await hold.close()
        return [*found, findings.of_container(name, gpu, trial, runs_onnx=runs_onnx)]

    def _with_one_report(self, gpu: Gpu | None, found: list[Finding]) -> list[Finding]:
        versions = self._inventory.found.versions | {"sandbox": self._sandbox}
        report = tuple(chain(findings.about(gpu, versions), *(finding.report for finding in found)))
        return [replace(found[0], report=report), *(replace(finding, report=()) for finding in found[1:])]


async def try_model(node: str, gpu: Gpu, spawn: RunnerFactory) -> Finding:
    try:
        runner = await spawn(ProcessSpec(gpu=gpu))
    except IdunnoError as error:
        return findings.failed(node, gpu, Step.SANDBOX, str(error))
    try:
        request = Load(str(TINY_MODEL), "onnx", threads=1, prove=False)
        loaded = await runner.load(request, ProcessRole("tiny", is_private=True), timeout_s=TRIAL_S)
    except IdunnoError as error:
        return findings.failed(node, gpu, step_in(str(error)) or Step.SANDBOX, str(error))
    finally:
        await runner.close()
    assert loaded.device is not None
    return findings.passed(node, loaded.device)
