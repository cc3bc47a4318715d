"""What other parts of the client need of volumes."""

from __future__ import annotations

from idunno.base.errors import Incompatible
from idunno.client.connection.base import Base
from idunno.features.volumes.api import VOLUMES, ListVolumes, VolumeInfo


async def volumes_of(client: Base, model: str = "") -> list[VolumeInfo]:
    """The caller's volumes, or only that of one model."""
    found: list[VolumeInfo] = []
    while True:
        try:
            response = await client._call(VOLUMES, ListVolumes(model, found[-1].model if found else ""))
        except Incompatible:  # the node is of 0.5.0, so the cluster has none
            return []
        found += response.volumes
        if not response.more:
            return found
