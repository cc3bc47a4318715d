"""Gathers why the last processes of a deployment have ended."""

from collections.abc import Callable
from typing import Final

from msgspec.structs import asdict

from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.scheduler.api.processes import PROCESS_ENDS, EndedProcess, ProcessEnd, ProcessEnds
from idunno.wire.calls import Call, Method, Role

OWN_ENDS: Final = Method("model.own-process-ends", ByModel, ProcessEnds, Role.NODE)
ASK_S: Final = 1.0
ENDS_MAX: Final = 5


def serve_process_ends(node: NodeContext, ends_of: Callable[[str], list[ProcessEnd]]) -> None:
    async def own(call: Call[ByModel]) -> ProcessEnds:
        name = node.machine.roster.name(node.id)
        return ProcessEnds([EndedProcess(**asdict(end), node=name) for end in ends_of(call.request.model)])

    async def of_all(call: Call[ByModel]) -> ProcessEnds:
        """All nodes are asked, because the log does not say which were its workers before."""
        node.machine.registry.get(call.request.model)  # raises NotFound
        roster = node.machine.roster
        reports, _ = await node.call_all(roster.present_nodes(), OWN_ENDS, call.request, timeout_s=ASK_S)
        ends = sorted((end for report in reports.values() for end in report.ends), key=lambda end: end.ago_s)
        unknown = sorted(one.name for one in roster.nodes() if one.node not in reports)
        return ProcessEnds(ends[:ENDS_MAX], unknown)

    node.server.register(OWN_ENDS, own)
    node.server.register(PROCESS_ENDS, of_all)
