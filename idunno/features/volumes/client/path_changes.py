"""The warning before a move that changes an app's absolute paths."""

from __future__ import annotations

from idunno.base.errors import Incompatible
from idunno.client.connection.base import Base, log
from idunno.features.volumes.api import PATH_CHANGE, PlannedMove


async def warn_of_paths(client: Base, model: str, node: str = "") -> bool:
    """Returns whether it has warned. Raises NotFound, PermissionDenied."""
    try:
        change = await client._call(PATH_CHANGE, PlannedMove(model, node))
    except Incompatible:  # the node is of 0.6.0, where every restart changes them
        return False
    if change.warning:
        log.warning("warning: %s", change.warning)
    return bool(change.warning)
