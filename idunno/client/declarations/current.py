"""What both `apply` and `export` read of the cluster."""

from __future__ import annotations

from collections.abc import Container
from typing import TYPE_CHECKING

from idunno.base.ids import APPLICATION_PREFIX
from idunno.client.declarations.cluster_file import ModelEntry
from idunno.features.accuracy.api import ACCURACY, GetAccuracy, Tracking
from idunno.scheduler.api.applications import APPLICATIONS, Application, ListApplications, ModelSettings, StoredModel

if TYPE_CHECKING:
    from idunno.client.groups import Client


async def own_name(cluster: Client) -> str:
    return (await cluster._call(APPLICATIONS, ListApplications())).asker


async def tracking_of(cluster: Client, stored: StoredModel | Application) -> Tracking | None:
    """Raises PermissionDenied."""
    if isinstance(stored, Application):
        return (await cluster.accuracy(APPLICATION_PREFIX + stored.name)).tracking if stored.tracked else None
    if not stored.is_tracked:
        return None
    return (await cluster._call(ACCURACY, GetAccuracy(stored.settings.model))).tracking


def entry_with(settings: ModelSettings) -> ModelEntry:
    return ModelEntry(
        workers=settings.workers,
        batch_size=settings.batch_size,
        weight=settings.weight,
        min_workers=settings.workers_min,
        max_workers=settings.workers_max,
    )


async def claimed_names(cluster: Client, deployed: Container[str]) -> dict[str, str]:
    """The owner of each name that has settings, and no version."""
    rows = await cluster.owners()
    return {row.name: row.owner for row in rows if row.kind == "model" and row.name not in deployed}
