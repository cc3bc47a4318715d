# What has ended is freed without the garbage collector, whose full passes are rare in a node.
from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Iterator

import pytest

from idunno.wire.rpc import connect_tcp
from tests.unit.wire.support import ECHO, LOOPS, Text, cluster, serving_tls, until

pytestmark = [pytest.mark.real_time, pytest.mark.usefixtures("without_collector")]

TIMES = 5


@pytest.fixture
def without_collector() -> Iterator[None]:
    gc.disable()
    yield
    tracemalloc.stop()
    gc.enable()


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_closed_connection_keeps_no_buffer(loop: str) -> None:
    home = cluster("home")
    context = home.client_context(home.user)
    async with serving_tls(home) as (port, server, _):
        for _ in range(1 + TIMES):
            caller = await connect_tcp("127.0.0.1", port, context, timeout_s=30)
            await caller.call(ECHO, Text(), timeout_s=30)
            await caller.close()
            await until(lambda: not server._channels)
            tracemalloc.start()  # after the first connection, which fills caches
    assert tracemalloc.get_traced_memory()[0] / TIMES < 30_000
