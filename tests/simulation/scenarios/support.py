# Steps that the scripted scenarios share.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from idunno.consensus.core.messages import TimeoutNow
from idunno.node.node import Node
from tests.simulation.machine import Machine
from tests.simulation.scenario import Cluster, make
from tests.simulation.world import World

Story = Callable[[Cluster], Coroutine[Any, Any, None]]


def tell(name: str, story: Story, *, nodes: int = 5, jobs: bool = False, clients: int = 1) -> Cluster:
    """A cluster whose clients work; `story` happens; all is mended and every promise checked."""
    cluster = make(name, nodes, clients=clients)

    async def whole(world: World) -> None:
        await cluster.begin(jobs=jobs)
        await asyncio.sleep(1.0)
        await story(cluster)
        await cluster.end()

    cluster.world.run(whole, limit_s=900)
    return cluster


async def put(cluster: Cluster, name: str, size: int, timeout_s: float = 20.0) -> int:
    """The version of a new file; noted among the promises."""
    client = cluster.clients[0]
    content = client.rng.randbytes(size)
    before = len(cluster.promises.files[name].acknowledged) if name in cluster.promises.files else 0
    await client.inside(lambda: client.put(name, content))
    versions = cluster.promises.files[name].acknowledged
    return max(versions) if len(versions) > before else 0


def others(cluster: Cluster, machine: Machine) -> list[str]:
    return [other.name for other in cluster.world.machines if other is not machine]


def node_of(machine: Machine) -> Node:
    assert machine.node is not None
    return machine.node


async def lead(world: World, machine: Machine) -> None:
    """Leadership goes to this one, as if the leader had handed it over (which chooses by
    itself)."""
    node = node_of(machine)

    async def stand() -> None:
        if node.driver.leader is not None:
            node.driver.receive(node.driver.leader, TimeoutNow(node.driver.term))

    while await world.has_leader() is not machine:
        await world.inside(machine.name, stand)
        await asyncio.sleep(0.3)
