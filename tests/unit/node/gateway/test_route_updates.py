# Whoever has changed a model, an application or a key may ask any node next.
from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from idunno.node.gateway.route_updates import RouteUpdates
from idunno.scheduler.api.applications import HEAR_S, SPREAD_NEWS
from idunno.wire.calls import Empty, Peer
from idunno.wire.rpc import LocalCaller, Server
from tests.support.fake_cluster import node_context
from tests.support.state_machine import N1, N2, N3, SYSTEM, World

pytestmark = pytest.mark.virtual_time


async def spread(lags_s):
    """Returns the nodes whose gateways were told when the call ended, and how long it took."""
    machine, told, callers = World().machine, set(), {}
    for node, lag_s in lags_s.items():

        async def read(timeout_s, lag_s=lag_s):
            await asyncio.sleep(lag_s)
            return machine

        server = Server(lambda _: None, name=node)
        RouteUpdates(
            node_context(peers=SimpleNamespace(to=callers.get), server=server, cluster=SimpleNamespace(read=read)),
            lambda node=node: told.add(node),
        )
        callers[node] = LocalCaller(server, Peer(SYSTEM, node=N1))
    began_s = asyncio.get_running_loop().time()
    await callers[N1].call(SPREAD_NEWS, Empty(), timeout_s=60)
    return told, asyncio.get_running_loop().time() - began_s


async def test_a_node_that_lags_is_waited_for() -> None:
    assert await spread({N1: 0, N2: 0.5, N3: 0.1}) == ({N1, N2, N3}, pytest.approx(0.5, abs=0.01))


async def test_a_silent_node_is_skipped() -> None:
    assert await spread({N1: 0, N2: 3600, N3: 0}) == ({N1, N3}, pytest.approx(HEAR_S, abs=0.3))
