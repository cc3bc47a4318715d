"""Asks the workers whether a sandboxed version would get its ports, before a client uploads it."""

from __future__ import annotations

from typing import Final

from idunno.base.ids import NodeId, check_label
from idunno.coordinator.state_machine import fitting
from idunno.features.network.api import CHECK_PORTS, CheckPorts, PortRefusals
from idunno.models.hosted.network import NetworkSupport
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Empty, Method, Role, left_s

SUPPORT: Final = Method("network.support", Empty, NetworkSupport, Role.NODE)
SUPPORT_S: Final = 2.0


class NetworkSurvey:
    """The handlers of the client's request, and of the other nodes'. `own` is this node's part."""

    def __init__(self, node: NodeContext, own: NetworkSupport) -> None:
        self._node, self._own = node, own
        node.server.register(SUPPORT, self._on_support)
        node.server.register(CHECK_PORTS, self._on_check)

    async def _on_support(self, call: Call[Empty]) -> NetworkSupport:
        return self._own

    async def _on_check(self, call: Call[CheckPorts]) -> PortRefusals:
        def takes(support: NetworkSupport) -> bool:
            return support.takes(is_container=False, is_admin=call.actor.may(Role.ADMIN))

        machine = await self._node.cluster.read(left_s(call))
        workers = self._workers(call.request)
        if self._node.id in workers and takes(self._own):
            return PortRefusals()
        timeout_s = min(SUPPORT_S, left_s(call) / 2)
        supports, silent = await self._node.call_all(workers, SUPPORT, Empty(), timeout_s=timeout_s)
        if silent or any(map(takes, supports.values())):  # a silent node may take it too
            return PortRefusals()
        reasons = {machine.roster.name(node): support.limit for node, support in supports.items()}
        return PortRefusals(reasons, has_relay=any(support.has_relay for support in supports.values()))

    def _workers(self, request: CheckPorts) -> list[NodeId]:
        """The present nodes on which the version could be placed."""
        machine, model = self._node.machine, check_label("model", request.model)
        if (holder := machine.holder_of(model)) is not None:
            return [holder]
        needs = request.needs.resolved(fitting.inherited_needs(machine.registry.find(model)))
        fit = fitting.nodes_for(machine.roster, fitting.Planned(needs))
        return [node.node for node in fit if node.presence == "present"]
