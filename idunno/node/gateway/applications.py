# The statistics of applications and rollouts, summed over the gateways of all nodes.
from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from idunno.features.canary.core.pairs import Sample
from idunno.gateway.control.messages import RpcRequest
from idunno.node.gateway.predictions import GatewayRpcs
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.applications import APPLICATION_STATS, ApplicationStats, ByApplication, VariantStats
from idunno.wire.calls import Call, Method, Role, left_s

OWN_STATS: Final = Method("application.own-figures", ByApplication, ApplicationStats, Role.NODE, provisional=True)
TIMEOUT_S: Final = 2.0
"""A node that is silent for this long is left out."""
_COUNTS: Final = ("answered", "failed", "seconds", "compared", "different", "deviating", "skipped")


class AllStats:
    """Adds up what each present node has counted."""

    def __init__(self, node: NodeContext, rpcs: GatewayRpcs) -> None:
        self._node, self._rpcs = node, rpcs
        node.server.register(OWN_STATS, self._own)
        node.server.register(APPLICATION_STATS, self._total)

    async def _own(self, call: Call[ByApplication]) -> ApplicationStats:
        name, rollout = call.request.name, call.request.trial
        if not self._node.machine.applications.find(name) and not self._node.machine.registry.find(name):
            return ApplicationStats()  # there may be no gateway
        response, _ = await self._rpcs.call(
            RpcRequest(next(self._rpcs.numbers), name, rollout, True, left_s=left_s(call))
        )
        return response.stats or ApplicationStats()

    async def take_pairs(self, model: str, timeout_s: float) -> Sample:
        """What this node's gateway has seen of the model's rollout since the last call."""
        request = RpcRequest(next(self._rpcs.numbers), model, rollout=True, stats=True, left_s=timeout_s, pairs=True)
        return (await self._rpcs.call(request))[0].pairs or Sample()

    async def _total(self, call: Call[ByApplication]) -> ApplicationStats:
        roster = self._node.machine.roster
        stats, silent = await self._node.call_all(roster.present_nodes(), OWN_STATS, call.request, timeout_s=TIMEOUT_S)
        return _sum([*stats.values(), ApplicationStats(unreachable=list(map(roster.name, silent)))])


def _sum(stats: Iterable[ApplicationStats]) -> ApplicationStats:
    total, variants = ApplicationStats(), dict[tuple[object, ...], VariantStats]()
    for one in stats:
        total.answered += one.answered
        total.defaults += one.defaults
        total.failed += one.failed
        total.unreachable += one.unreachable
        for variant in one.variants:
            key = variant.stage, variant.model, variant.version, variant.shadow
            found = variants.setdefault(key, VariantStats(*key))
            for name in _COUNTS:
                setattr(found, name, getattr(found, name) + getattr(variant, name))
    return msgspec.structs.replace(total, variants=list(variants.values()))
