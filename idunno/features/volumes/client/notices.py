"""What other commands ask and say about a volume's copies."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from idunno.base.errors import IdunnoError, ModelFailed, Unavailable
from idunno.client.connection.base import Base, log
from idunno.features.discarded.client.settling import settle_node
from idunno.features.volumes import api
from idunno.features.volumes.api import VolumeCopyInfo, VolumeInfo
from idunno.features.volumes.client import volumes_of
from idunno.features.volumes.core.words import FLAWS, in_words, way_back
from idunno.models.hosted.volumes import CLEAN

FRESH_COPY_S: Final = 600.0


async def warn_if_marked(client: Base, model: str, copy: VolumeCopyInfo) -> None:
    if copy.consistency not in FLAWS:
        return
    earlier = (one for volume in await _for_notice(client, model) for one in volume.copies if one.number < copy.number)
    clean = next((one for one in earlier if one.consistency == CLEAN), None)
    log.warning(
        "warning: copy %d of %s was %s, so a file may be half written%s",
        copy.number,
        model,
        FLAWS[copy.consistency],
        f"; the last clean one before it is {in_words(clean)}" if clean else "",
    )


async def refresh_copies(client: Base) -> None:
    """For a backup: ask each holder for a fresh copy, or say how old the last one is. Raises
    Unavailable if the backup would lack a volume."""
    await settle_node(client)
    for volume in await volumes_of(client):
        log.info("copying the volume of %s", volume.model)
        try:
            fresh = await client._call(api.GET_COPY, api.ByCopy(volume.model), client._deadline(FRESH_COPY_S))
        except IdunnoError as error:
            why = volume.reason or error
            if volume.node and not volume.copies:
                raise Unavailable(
                    f"no backup was made, because the volume of {volume.model} has no copy: {why}"
                ) from None
            has = f"only {in_words(volume.copies[0])}" if volume.copies else "no files yet"
            log.warning("warning: the volume of %s has %s for this backup: %s", volume.model, has, why)
        else:
            await warn_if_marked(client, volume.model, fresh.info)


@asynccontextmanager
async def explaining_files(client: Base, model: str, version: int) -> AsyncIterator[None]:
    """The context of a rollback to this version."""

    async def explain(*, has_failed: bool) -> None:
        for volume in await _for_notice(client, model):
            log.warning("%s", "\n".join(way_back(volume, version, has_failed=has_failed)))

    try:
        yield
    except ModelFailed:
        await explain(has_failed=True)
        raise
    await explain(has_failed=False)


async def _for_notice(client: Base, model: str) -> list[VolumeInfo]:
    """A notice must not fail a command that has done its work."""
    try:
        return await volumes_of(client, model)
    except IdunnoError as error:
        log.warning("warning: whether %s has a volume with copies is not known: %s", model, error)
        return []
