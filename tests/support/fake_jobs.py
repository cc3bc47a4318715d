# Job outputs and state changes for the fake cluster.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from idunno.client.api import Cluster
from idunno.scheduler.api.calls import OutputInfo
from tests.support.fake_cluster import FakeCluster


def play(fake: FakeCluster, body: Callable[[Cluster], Awaitable[Any]], *, timeout_s: float | None = None) -> Any:
    async def story() -> Any:
        async with await fake.connect(timeout_s) as cluster:
            return await body(cluster)

    return asyncio.run(story())


def part(fake: FakeCluster, task: int, first: int, last: int, **more: Any) -> OutputInfo:
    name = f".idunno/jobs/j/{task}"
    errors, told = more.pop("errors", 0), more.pop("told", True)
    lines = b"".join(b'{"query":%d,"error":"is no image"}\n' % query for query in range(first, first + errors))
    lines += b"".join(b'{"query":%d,"output":%d}\n' % (query, query * 10) for query in range(first + errors, last))
    fake.world.put(name, lines if more.pop("newline", True) else lines.rstrip(b"\n"))
    return OutputInfo(task, first, last, name, len(lines), errors=errors if told else -1)
