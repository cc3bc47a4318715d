"""A restart is no recovery."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from idunno.features.health.service.doubts import Doubts
from idunno.gateway.inference.core.health import FailingVersion
from idunno.gateway.inference.core.route_table import RouteStats
from idunno.gateway.inference.core.stats import Counts, RequestStats


@pytest.mark.parametrize(
    ("version", "answered", "rejected", "seconds", "doubted"),
    [
        (1, "/health", 0, 590, {"shop"}),
        (1, "/score", 0, 3, set()),
        (1, "/score", 5, 3, {"shop"}),
        (2, "/health", 0, 3, set()),
        (1, "/health", 0, 600, set()),
    ],
)
def test_a_failure_stays_in_doubt_through_a_restart(version, answered, rejected, seconds, doubted):
    node = SimpleNamespace(disk=AsyncMock(), machine=SimpleNamespace(pinned_versions=lambda model: []))
    routes = [RouteStats("GET", answered, requests=5, rejected=rejected)]
    counts = Counts("shop", version, RequestStats(answered=5), 0, 0, routes)
    before, after = (Doubts(node, AsyncMock(return_value=[counts])) for _ in range(2))

    async def restart():
        node.disk.read_all.return_value = b"damaged"
        await before.update([FailingVersion("shop", 1, "it raises", "GET /score")], 0)
        node.disk.read_all.return_value = node.disk.replace.call_args.args[1]
        await after.update([], 0)
        await after.update([], seconds)

    asyncio.run(restart())
    assert after.models() == doubted
