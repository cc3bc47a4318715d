"""What commands say and ask before a move that changes an app's absolute paths."""

from __future__ import annotations

from typing import TYPE_CHECKING

from idunno.base.errors import Incompatible
from idunno.cli.common.running import agree, can_ask, note
from idunno.features.volumes.path_changes import PATH_CHANGE, PlannedMove

if TYPE_CHECKING:
    from idunno.client.api import Cluster


async def warn_of_paths(cluster: Cluster, model: str, node: str = "") -> bool:
    """Returns whether it has warned. Raises NotFound, PermissionDenied."""
    try:
        change = await cluster._call(PATH_CHANGE, PlannedMove(model, node))
    except Incompatible:  # the node is of 0.6.0, where every restart changes them
        return False
    if change.warning:
        note(f"warning: {change.warning}")
    return bool(change.warning)


async def confirm_move(cluster: Cluster, model: str, node: str, *, yes: bool) -> None:
    """A script only gets the warning."""
    if await warn_of_paths(cluster, model, node) and can_ask() and not yes:
        agree(f"Move {model}?")


async def confirm_leave(cluster: Cluster, node: str, *, yes: bool) -> None:
    """As `confirm_move`, for all volumes of the node."""
    names = {member.name for member in await cluster.members() if node in (member.name, member.id)}
    warned = [await warn_of_paths(cluster, one.model) for one in await cluster.volumes() if one.node in names]
    if any(warned) and can_ask() and not yes:
        agree(f"Let {node} leave?")
