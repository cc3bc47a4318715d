# Blocks flow: a node passes on what it has while more comes, several are under way at once, a lost
# connection ends nothing.
from __future__ import annotations

import asyncio

import pytest

from idunno.sdfs.client import download, upload
from idunno.sdfs.core.api import BEGIN, WRITE_BLOCK, Begin, WriteBlock
from idunno.sdfs.core.block_id import block_id
from idunno.wire import calls
from idunno.wire.calls import Peer
from tests.unit.sdfs.scaled import UNIT
from tests.unit.sdfs.steps import Steps, strike_each
from tests.unit.sdfs.world import USER, Node, World, content_of, until

pytestmark = [pytest.mark.virtual_time, pytest.mark.usefixtures("small_blocks")]

BLOCK = content_of(8 * UNIT)
THREE = content_of(17 * UNIT)
"""Blocks; the last is small."""


async def test_the_last_of_a_chain_writes_while_the_first_still_receives() -> None:
    async with World(4) as world:
        caller = world.caller(world.node(1).id, Peer(USER))
        begun = await caller.call(BEGIN, Begin("p1", "f"), timeout_s=5)
        chain = [replica.node for replica in begun.replicas]
        last = world.nodes[chain[-1]]
        last.disk.story.clear()
        request = WriteBlock("p1", block_id(BLOCK), len(BLOCK), chain, begun.term)
        async with caller.open(WRITE_BLOCK, request, timeout_s=60) as stream:
            for at in range(0, len(BLOCK), calls.BODY_BYTES_MAX):
                if at == 5 * UNIT:
                    await until(lambda: "write" in [doing for doing, _ in last.disk.story])
                await stream.send(BLOCK[at : at + calls.BODY_BYTES_MAX])
            await stream.end()
            assert (await stream.response()).stored == chain


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "at_once"),
    [("block.write", upload.BLOCKS_IN_FLIGHT), ("block.read", download.BLOCKS_IN_FLIGHT)],
    ids=["put", "get"],
)
async def test_several_blocks_are_under_way_at_once(method: str, at_once: int) -> None:
    """The node takes them and answers none, so that all are seen that the client sends or asks for
    meanwhile."""

    async with World(1) as world:
        node, under_way = world.node(1), 0

        def before(_: Node, doing: str, path: str) -> None:
            nonlocal under_way
            if doing == f"{method} begins":
                under_way += 1
                node.running.clear()

        content = content_of(5 * 8 * UNIT + 1)
        world.before = before
        if method == "block.read":
            await world.put(content, "f")
        moving = asyncio.create_task(world.put(content, "f") if method == "block.write" else world.get("f"))
        await asyncio.sleep(10)
        assert under_way == at_once > 1
        world.before = None
        node.running.set()
        await moving


@pytest.mark.slow
def test_a_client_whose_connection_is_lost_at_any_step_of_a_put_or_get_goes_on_through_a_new_one() -> None:
    """All nodes live, and the one that it was connected to is the first that it asks again."""

    async def story(steps: Steps) -> None:
        async with World(2) as world:

            def before(node: Node, doing: str, path: str) -> None:
                if steps.strikes(node, doing, path):
                    for each in world.living:
                        each.cut(USER.name, "connection reset by peer")

            world.before = before
            answer = await world.put(THREE, "f")
            assert await world.get("f", entry=2) == THREE
            world.before = None
            assert (answer.version, answer.copies) == (1, 2)
            assert [row.version for row in await world.client().versions("f")] == [1]

    strike_each(story, kind=True)
