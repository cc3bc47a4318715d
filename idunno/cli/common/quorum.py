# Questions with which people look for what is wrong, when there is no quorum.
#
# Rule 1: a person hears of it after a second. A program (--json), and whoever gives --timeout, is
#         told the same but goes on waiting, because the nodes may just be starting.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from typing import Final, TypeVar

from idunno.base.errors import IdunnoError, NoQuorum
from idunno.cli.common.options import settings
from idunno.cli.common.running import note
from idunno.client.api import Cluster
from idunno.coordinator.api import NO_QUORUM

PATIENCE_S: Final = 1.0
STATUS_S: Final = 3.0

T = TypeVar("T")


class QuorumLost(NoQuorum):
    """The asked node sees too few voters, so the question was not waited for."""


async def with_quorum(cluster: Cluster, question: Awaitable[T]) -> T:
    """Raises QuorumLost, and what `question` raises."""
    asked, why = asyncio.ensure_future(question), ""
    try:
        while not why and not (await asyncio.wait([asked], timeout=PATIENCE_S))[0]:
            why = await _why_none(cluster)
        if why and not asked.done():
            if not settings().json and settings().timeout_s is None:
                raise QuorumLost(f"{why} See `idunno status`, or wait with --timeout")
            note(f"waiting: {why}")
        return await asked
    finally:
        asked.cancel()
        await asyncio.gather(asked, return_exceptions=True)


async def _why_none(cluster: Cluster) -> str:
    with suppress(IdunnoError, TimeoutError):  # the question itself will end with the reason
        async with asyncio.timeout(STATUS_S):
            status = await cluster.status()
        for entry in status.attention:
            if entry.title == NO_QUORUM:
                return f"the cluster has no quorum, as {status.node} sees it: {entry.why}"
    return ""
