"""Starts the child processes of models."""

from __future__ import annotations

from contextlib import nullcontext

from idunno.base.errors import ModelFailed
from idunno.base.os_errors import reason
from idunno.ipc.start_slots import StartSlots
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.worker.child.runner import ChildRunner
from idunno.worker.core.process_spec import PLAIN_PROCESS, ProcessSpec
from idunno.worker.hosting.channels import ProcessChannel, ProcessChannels
from idunno.worker.processes.runner import Runner


class ChildFactory:
    """Starts real child processes. The gateway reaches them by `channels`; None: no gateway."""

    def __init__(
        self, sandboxes: Sandboxes, channels: ProcessChannels | None = None, slots: StartSlots | None = None
    ) -> None:
        self._sandboxes, self._channels = sandboxes, channels
        self._slot = nullcontext if slots is None else slots.slot

    async def __call__(self, spec: ProcessSpec = PLAIN_PROCESS) -> Runner:
        try:
            async with self._slot():
                return await self._start(spec)
        except OSError as error:
            raise ModelFailed(f"cannot start a model process: {reason(error)}") from error

    async def _start(self, spec: ProcessSpec) -> Runner:
        network = spec.network
        channel: ProcessChannel | None = None
        try:
            channel = None if self._channels is None else ProcessChannel(spec.open_gate)
            inherited = channel.descriptors if channel is not None else ()
            sandbox = await self._sandboxes.start(
                "idunno.runner.main",
                list(map(str, inherited)),
                inherited=inherited,
                environment=spec.environment,
                listens=spec.listens,
                has_tmpdir=True,
                gpu=spec.gpu,
                image=spec.image,
                cards=spec.cards,
                caches=spec.settings.caches,
                memory_limit=spec.settings.memory_bytes,
                links=() if channel is None else _links_of(spec, channel),
                volume=spec.volume,
                network=network is not None,
                ports=network.ports if network else (),
                read=network.read if network else (),
                variables=network.variables if network else None,
            )
        except BaseException:
            if channel is not None:
                channel.inherited()
                channel.close()
            raise
        if channel is not None and self._channels is not None:
            channel.inherited()
            self._channels.started(channel)
        runner = ChildRunner(sandbox, channel, self._channels, spec.gpu, spec.open_gate)
        try:
            await runner.started()
        except BaseException:
            await runner.close()
            raise
        return runner


def _links_of(spec: ProcessSpec, channel: ProcessChannel) -> list[tuple[str, int, int]]:
    """As in ContainerPlan."""
    links = spec.settings.links
    descriptors = {target: channel.add_link(spec.caller, target) for target in {link.target for link in links}}
    return [(link.host, link.port, descriptors[link.target]) for link in links]
