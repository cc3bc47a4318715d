"""`model.devices`: collects what each worker of a version found when it loaded it on a GPU."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from idunno.features.gpus.api import MODEL_DEVICES, AskDevices, Devices
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role
from idunno.worker.hosting.host import ModelHost

OWN_DEVICE: Final = Method("model.own-device", AskDevices, Devices, Role.NODE)
ASK_S: Final = 1.0


class DeviceUses:
    """Reports the device on which each worker runs a model."""

    def __init__(self, node: NodeContext, host: Callable[[str, int], ModelHost | None]) -> None:
        self._node, self._host = node, host
        node.server.register(MODEL_DEVICES, self._of_all)
        node.server.register(OWN_DEVICE, self._own)

    async def _of_all(self, call: Call[AskDevices]) -> Devices:
        record = self._node.machine.registry.version(call.request.model, call.request.version)
        nodes = [worker.node for worker in record.workers] if record else []
        # The state of the model reports a lost worker.
        responses, _ = await self._node.call_all(nodes, OWN_DEVICE, call.request, timeout_s=ASK_S)
        return Devices(
            {name: use for response in responses.values() for name, use in response.by_worker.items()},
            sorted(name for response in responses.values() for name in response.unopened_on),
        )

    async def _own(self, call: Call[AskDevices]) -> Devices:
        name, key = self._node.name, (call.request.model, call.request.version)
        host = self._host(*key)
        return Devices(
            {name: host.loads.device} if host is not None and host.is_serving and host.loads.device else {},
            [name] if key in with_unopened_gpus(self._node) else [],
        )


def with_unopened_gpus(node: NodeContext) -> set[tuple[str, int]]:
    """The versions of which a loaded container on this node has yet to open its GPUs."""
    return {(one.model, one.version) for one in node.channels if one.model and one.activity.has_unopened_gpus}
