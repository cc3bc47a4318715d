"""What a deploy asks, and a rollback says, about shipped files that the app has changed too."""

from __future__ import annotations

from collections.abc import Callable

from idunno.base.errors import IdunnoError, Incompatible
from idunno.client.connection.base import TRANSFER_S, Base, log
from idunno.features.volumes.api import CONFLICTS, Compare
from idunno.features.volumes.core.words import conflicts_in_words
from idunno.scheduler.api.calls import FileVersion


async def settle_conflicts(
    client: Base,
    model: str,
    files: list[FileVersion],
    confirm: Callable[[str], None] | None,
    warn: Callable[[str], None],
) -> None:
    """Before a version with these stored files. Without `confirm`, it is confirmed already."""
    effect = await _effect(client, Compare(model, files=files), "the new version")
    if effect and confirm is not None:
        confirm(f"leave {effect}")
    elif effect:
        warn(f"warning: this deploy leaves {effect}")


async def warn_of_conflicts(client: Base, model: str, old: int, new: int) -> None:
    """After a rollback from one version to another, which a notice must not fail."""
    try:
        if old != new and (effect := await _effect(client, Compare(model, old, new), f"version {new}")):
            log.warning("warning: this rollback leaves %s", effect)
    except IdunnoError as error:
        log.warning("warning: whether %s keeps files that hide those of version %d is not known: %s", model, new, error)


async def _effect(client: Base, request: Compare, version: str) -> str:
    try:
        conflicts = await client._call(CONFLICTS, request, client._deadline(TRANSFER_S))
    except Incompatible:  # with a node of 0.8.0, no app has kept files
        return ""
    return conflicts_in_words(request.model, version, conflicts)
