"""`gpus.check`: each node loads a tiny model on each of its GPUs, exactly as it loads any other."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.features.doctor.api import Finding, Findings
from idunno.features.gpus.api import CHECK_GPUS, CHECK_S, TRIAL_S, CheckGpus
from idunno.features.gpus.core import findings
from idunno.features.gpus.core.settings import Discovered
from idunno.features.gpus.core.steps import Step, step_in
from idunno.ipc.control import Load
from idunno.models.hosted.devices import Gpu
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Empty, Method, Role
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.hosting.runner import ProcessRole, RunnerFactory


class OptedIn(msgspec.Struct, frozen=True):
    name: str = ""  # the node's; "": its node.toml names no GPU


ASK_S: Final = 3.0
OPTED_IN: Final = Method("gpus.opted-in", Empty, OptedIn, Role.NODE)
CHECK_OWN: Final = Method("gpus.check-own", Empty, Findings, Role.NODE)
TINY_MODEL: Final = Path(__file__).with_name("tiny")
"""Conv, Relu, Flatten, MatMul and Softmax: CUDA needs cuDNN and cuBLAS for it."""


class GpuChecks:
    """Checks the GPUs of the nodes. `unconfined`: why this node has no sandbox."""

    def __init__(self, node: NodeContext, discovered: Discovered, spawn: RunnerFactory, *, unconfined: str) -> None:
        self._node, self._discovered, self._spawn = node, discovered, spawn
        self._versions = discovered.versions | {"sandbox": f"off: {unconfined}" if unconfined else "on"}
        self._checking = asyncio.Lock()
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
        return OptedIn(self._node.name if self._discovered.gpus or self._discovered.problems else "")

    async def _check_own(self, call: Call[Empty]) -> Findings:
        general = [
            findings.failed(self._node.name, None, Step.DISCOVERY, text, self._versions)
            for text in self._discovered.problems
        ]
        async with self._checking:
            tried = await asyncio.gather(
                *(try_gpu(self._node.name, gpu, self._spawn, self._versions) for gpu in self._discovered.gpus)
            )
        return Findings([*general, *tried])


async def try_gpu(node: str, gpu: Gpu, spawn: RunnerFactory, versions: dict[str, str]) -> Finding:
    if gpu.problem:
        return findings.failed(node, gpu, Step.DISCOVERY, gpu.problem, versions)
    try:
        runner = await spawn(ProcessSpec(gpu=gpu))
    except IdunnoError as error:
        return findings.failed(node, gpu, Step.SANDBOX, str(error), versions)
    try:
        request = Load(str(TINY_MODEL), "onnx", threads=1, prove=False)
        loaded = await runner.load(request, ProcessRole("tiny", is_private=True), timeout_s=TRIAL_S)
    except IdunnoError as error:
        return findings.failed(node, gpu, step_in(str(error)) or Step.SANDBOX, str(error), versions)
    finally:
        await runner.close()
    assert loaded.device is not None
    return findings.passed(node, gpu, loaded.device, versions)
