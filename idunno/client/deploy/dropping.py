"""Finds the options of the serving version that a deploy omits, and tells its user."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from idunno.base.errors import IdunnoError, Incompatible
from idunno.client.connection.base import Base
from idunno.client.deploy.request import Listener
from idunno.client.serving.stored import stored_spec
from idunno.models.hosted.config import CONFIG_SINCE
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.kinds import FoundModel
from idunno.models.runs.dropped import Dropped, dropped_counts, dropped_flags, dropped_warning
from idunno.models.runs.spec import RunSpec
from idunno.models.runs.supplied import names_in
from idunno.scheduler.api.applications import StoredModel


async def find_dropped(
    client: Base, serving: StoredModel | None, found: FoundModel, spec: RunSpec, counts: WorkerCounts | None
) -> list[Dropped]:
    """`counts`: those of the new version, or None not to compare them."""
    if serving is None:
        return []
    try:
        old = await stored_spec(client, serving, spec.config)
    except IdunnoError:  # this deploy replaces files that are lost
        return []
    env_file = await asyncio.to_thread(_former_env_file, found, serving)
    dropped = dropped_flags(old, spec, env_file)
    if counts is not None:
        dropped += dropped_counts(old.flags.counts, counts, spec.config.counts)
    if dropped:
        try:
            await client._check_upgraded(CONFIG_SINCE, "a setting")
        except Incompatible:
            return [one._replace(is_setting=False) for one in dropped]
    return dropped


def announce_dropped(model: str, dropped: Sequence[Dropped], listener: Listener, *, is_declared: bool) -> None:
    """Raises what `listener.confirm_dropped` raises."""
    if dropped:
        listener.warn(dropped_warning(model, dropped, is_declared=is_declared))
        if listener.confirm_dropped is not None:
            listener.confirm_dropped()


def _former_env_file(found: FoundModel, serving: StoredModel) -> str:
    """A version records only the names in its file. The project's own counts if it has them all."""
    path = found.unused_env_file
    with suppress(OSError):
        if path is not None and names_in(path).issuperset(serving.access.env_file):
            return str(path)
    return "FILE"
