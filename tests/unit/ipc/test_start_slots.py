"""The nodes of one machine start their processes in turn."""

import asyncio
import os

import pytest

from idunno.ipc.start_slots import SLOTS_MIN, WAIT_S, StartSlots

pytestmark = pytest.mark.virtual_time


def node():
    return StartSlots(1, f"test-{os.getpid()}")


async def waits(nodes, start_s):
    """How long each start has waited, in whole seconds."""
    clock = asyncio.get_running_loop().time
    began_s = clock()

    async def start(slots):
        async with slots.slot():
            return await asyncio.sleep(start_s, round(clock() - began_s))

    return sorted(await asyncio.gather(*map(start, nodes)))


async def test_nodes_take_turns():
    assert await waits([node() for _ in range(3 * SLOTS_MIN)], 1) == sorted([0, 1, 2] * SLOTS_MIN)


async def test_one_node_never_waits_for_itself():
    assert await waits([node()] * 20, 1) == [0] * 20


async def test_frozen_nodes_delay_the_others_for_a_limited_time():
    assert max(await waits([node() for _ in range(SLOTS_MIN + 1)], 1_000)) == pytest.approx(WAIT_S, abs=1)
