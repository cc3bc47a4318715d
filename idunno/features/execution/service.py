"""Gathers the parts that the processes of a version report, from all its workers."""

from collections.abc import Callable
from typing import Final

from idunno.features.execution.api import MODEL_PARTS, ModelParts
from idunno.models.hosted.execution import ThreadChoice, merged, merged_hints
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.applications import ByVersion
from idunno.wire.calls import Call, Method, Role

OWN_PARTS: Final = Method("model.own-parts", ByVersion, ModelParts, Role.NODE)
ASK_S: Final = 1.0


def serve_parts(node: NodeContext, choice_of: Callable[[str, int], ThreadChoice | None]) -> None:
    async def own(call: Call[ByVersion]) -> ModelParts:
        pages = (one.activity for one in node.channels if ByVersion(one.model, one.version) == call.request)
        reports = [ModelParts(page.parts(), hints=page.hints()) for page in pages]
        if choice := choice_of(call.request.model, call.request.version):
            reports.append(ModelParts(threads={node.machine.roster.name(node.id): choice}))
        return _sum(reports, is_complete=True)

    async def of_all(call: Call[ByVersion]) -> ModelParts:
        record = node.machine.registry.version(call.request.model, call.request.version)
        nodes = [worker.node for worker in record.workers] if record else []
        sent, errors = await node.call_all(nodes, OWN_PARTS, call.request, timeout_s=ASK_S)
        return _sum(list(sent.values()), is_complete=not errors)

    node.server.register(OWN_PARTS, own)
    node.server.register(MODEL_PARTS, of_all)


def _sum(reports: list[ModelParts], *, is_complete: bool) -> ModelParts:
    parts = merged(part for one in reports for part in one.parts)
    hints = merged_hints(hint for one in reports for hint in one.hints)
    threads = {worker: choice for one in reports for worker, choice in one.threads.items()}
    return ModelParts(parts, is_complete, hints, threads)
