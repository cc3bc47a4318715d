"""What other parts of the client need of volumes."""

from __future__ import annotations

from collections.abc import Callable

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import TRANSFER_S, Base
from idunno.features.volumes.api import GET_COPY, VOLUMES, ByCopy, ListVolumes, VolumeInfo


async def volumes_of(client: Base, model: str = "") -> list[VolumeInfo]:
    """The caller's volumes, or only that of one model."""
    found: list[VolumeInfo] = []
    while True:
        response = await client._call(VOLUMES, ListVolumes(model, found[-1].model if found else ""))
        found += response.volumes
        if not response.more:
            return found


async def await_last_copy(client: Base, model: str, warn: Callable[[str], None]) -> None:
    """Wait for the copy that the holder makes after a stop. It makes one at a time, and none of
    unchanged files, so asking for a fresh copy adds no second one."""
    try:
        if await volumes_of(client, model):
            await client._call(GET_COPY, ByCopy(model), client._deadline(TRANSFER_S))
    except IdunnoError as error:
        warn(f"warning: the last writes to the volume of {model} may be in no copy yet: {error}")
