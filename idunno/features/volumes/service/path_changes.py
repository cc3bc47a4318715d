"""Compares the nodes' directories before a move. Users learn only whether those differ."""

from __future__ import annotations

from typing import Final

from idunno.features.volumes.api import PATH_BASE, PathChange, PlannedMove
from idunno.features.volumes.core.moves import versions_using
from idunno.features.volumes.core.path_changes import path_warning
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel

ASK_S: Final = 2.0


async def path_change(node: NodeContext, move: PlannedMove) -> PathChange:
    """Raises NotFound."""
    roster, volume = node.machine.roster, node.machine.volumes.get(move.model)
    if volume.holder is None or all(one.needs.container for one in versions_using(node.machine, volume)):
        return PathChange()
    present = set(roster.present_nodes())
    targets = ({roster.resolve(move.node).node} & present if move.node else present) - {volume.holder}
    bases, _ = await node.call_all({*targets, volume.holder} & present, PATH_BASE, ByModel(move.model), timeout_s=ASK_S)
    by_name = {roster.name(one): bases.get(one) for one in targets}
    return PathChange(path_warning(move.model, bases.get(volume.holder), by_name, volume.directories))
