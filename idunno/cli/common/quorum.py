# Runs a diagnostic request, and reports early if the cluster has no quorum.
#
# Rule 1: an interactive user gets the error after a second. With --json or --timeout the command
#         prints a note and keeps waiting, because the nodes may be starting.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from typing import Final

from idunno.base.errors import IdunnoError, NoQuorum
from idunno.cli.common.options import settings
from idunno.cli.common.running import note
from idunno.client.api import Cluster
from idunno.coordinator.api import NO_QUORUM

PATIENCE_S: Final = 1.0
STATUS_S: Final = 3.0


class QuorumLost(NoQuorum):
    """The connected node sees too few voters, so the request was abandoned."""


async def with_quorum[T](cluster: Cluster, request: Awaitable[T]) -> T:
    """Raises QuorumLost, and what `request` raises."""
    pending, why = asyncio.ensure_future(request), ""
    try:
        while not why and not (await asyncio.wait([pending], timeout=PATIENCE_S))[0]:
            why = await _why_none(cluster)
        if why and not pending.done():
            if not settings().json and settings().timeout_s is None:
                raise QuorumLost(f"{why} See `idunno status`, or wait with --timeout")
            note(f"waiting: {why}")
        return await pending
    finally:
        pending.cancel()
        await asyncio.gather(pending, return_exceptions=True)


async def _why_none(cluster: Cluster) -> str:
    with suppress(IdunnoError, TimeoutError):  # the request itself will fail with the reason
        async with asyncio.timeout(STATUS_S):
            status = await cluster.status()
        for entry in status.attention:
            if entry.title == NO_QUORUM:
                return f"the cluster has no quorum, as {status.node} sees it: {entry.why}"
    return ""
