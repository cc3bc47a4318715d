"""The warning before a move that changes an app's absolute paths."""

from __future__ import annotations

from idunno.client.connection.base import Base, log
from idunno.features.volumes.api import PATH_CHANGE, PlannedMove


async def warn_of_paths(client: Base, model: str, node: str = "") -> bool:
    """Returns whether it has warned. Raises NotFound, PermissionDenied."""
    change = await client._call(PATH_CHANGE, PlannedMove(model, node))
    if change.warning:
        log.warning("warning: %s", change.warning)
    return bool(change.warning)
