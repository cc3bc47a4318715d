"""Gathers the memory of deployments from their workers, and adds what they take of disks.

Rule 1: it needs no quorum, and never scans the file store.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.features.footprints.api import FOOTPRINTS, AskFootprints, Footprint, Footprints
from idunno.features.footprints.core import worker_disks
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Empty, Method, Role
from idunno.worker.hosting.loads import ModelUsage

ASK_S: Final = 1.0
"""A user is waiting for a list, of which memory is only one column."""


class OwnMemory(msgspec.Struct, frozen=True):
    """The bytes of one node's processes."""

    models: dict[str, int]


OWN_MEMORY: Final = Method("model.own-memory", Empty, OwnMemory, Role.NODE)


def serve_footprints(node: NodeContext, usage: Callable[[], Mapping[str, ModelUsage]]) -> None:
    async def own(call: Call[Empty]) -> OwnMemory:
        return OwnMemory({model: used.memory_bytes for model, used in usage().items() if used.memory_bytes})

    async def of_all(call: Call[AskFootprints]) -> Footprints:
        registry, roster, wanted = node.machine.registry, node.machine.roster, call.request.model
        models = [one.model for one in ([registry.get(wanted)] if wanted else registry.models())]
        workers = {model: _workers_of(node, model) for model in models}
        asked = set[NodeId]().union(*workers.values()).intersection(roster.present_nodes())
        reports, _ = await node.call_all(sorted(asked), OWN_MEMORY, Empty(), timeout_s=ASK_S)

        memory = defaultdict[str, dict[str, int]](dict)
        for worker, report in reports.items():
            for model, size in report.models.items():
                memory[model][roster.name(worker)] = size
        stored = node.machine.namespace.usage.models
        return Footprints(
            {
                model: Footprint(
                    dict(sorted(memory[model].items())),
                    sorted(map(roster.name, workers[model] - reports.keys())),
                    stored.bytes_of(model),
                    stored.shared_bytes_of(model),
                    worker_disks(node.machine, model),
                )
                for model in models
            }
        )

    node.server.register(OWN_MEMORY, own)
    node.server.register(FOOTPRINTS, of_all)


def _workers_of(node: NodeContext, model: str) -> set[NodeId]:
    versions = node.machine.registry.versions(model)
    return {worker.node for record in versions for worker in record.workers if worker.state != "failed"}
