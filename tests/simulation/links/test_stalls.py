"""Patience with slow links must not become patience with what has stopped."""

import asyncio
import contextlib
from functools import partial

import pytest

from idunno.base.errors import DeadlineExceeded
from idunno.sdfs.core.api import BEGIN, WRITE_BLOCK, Begin, WriteBlock
from idunno.sdfs.core.config import SdfsConfig
from tests.simulation.links.support import BLOCK, LONG_S, SAID_S, Site

pytestmark = pytest.mark.sampled_in_ci
CONFIG = SdfsConfig()


@pytest.mark.parametrize("place", [0, 1, 2])
@pytest.mark.parametrize("fault", ["disk hangs", "node freezes"])
def test_a_stalled_node_is_replaced_by_a_spare_at_once(fault, place):
    async def story(site):
        entry, *chain = site.leader, *site.followers
        bad, began = chain[place], site.now
        if fault == "disk hangs":
            bad.disk.stalled_until = began + LONG_S
        else:
            site.world.freeze(bad.name)
        response = await site.put(site.client(entry), site.content(BLOCK), chain=chain)
        assert sorted(response.replicas) == sorted(one.name for one in site.world.machines if one is not bad)
        assert site.now - began < CONFIG.stall_s * (3 - place) + 1.5

    Site(f"{fault} {place}", 5).run(story)


def test_a_hung_write_is_given_up_beside_busy_streams():
    """One block hangs on the disk, while others keep the same connection full."""

    async def story(site):
        bad, client = site.followers[0], site.client(site.leader)
        site.narrow(bad, 100, depth_s=0.002)
        hang_blocks(bad, once=True)
        began = site.now
        hung = asyncio.ensure_future(site.put(client, site.content(BLOCK)))
        await asyncio.sleep(0.2)

        async def keep_busy():
            while not site.store_warnings:
                await site.put(client, site.content(BLOCK))

        await asyncio.gather(keep_busy(), keep_busy(), hung)
        assert site.store_warnings[0][0] - began < CONFIG.stall_s + 1.5

    Site("busy", 2).run(story)


@pytest.mark.parametrize("place", [0, 1, 2])
def test_a_put_says_for_which_node_it_waits(place):
    async def story(site):
        chain = [site.leader, *site.followers]
        client, began = site.client(site.leader), site.now
        hang_blocks(chain[place], once=False)
        with pytest.raises(DeadlineExceeded, match=chain[place].name):
            await site.put(client, site.content(BLOCK), chain=chain[1:], timeout_s=40)
        told_at, text = client.waits[0]
        assert told_at - began < SAID_S
        assert [machine for machine in chain if machine.name in text] == [chain[place]]

    Site(f"waits for {place}", 3).run(story)


def hang_blocks(machine, *, once):
    """Its log goes on, so nothing else finds the fault."""
    blocks = machine.node.blocks
    begin = blocks.begin

    async def hang(*arguments):
        if once:
            blocks.begin = begin
        await asyncio.Event().wait()

    blocks.begin = hang


async def trickle(client, every_s):
    put = "7" * 32
    placed = await client.session.call(BEGIN, Begin(put, "trickled"), timeout_s=10)
    request = WriteBlock(put, "a" * 64, BLOCK, [replica.node for replica in placed.replicas], placed.term)
    async with client.session.open(WRITE_BLOCK, request, timeout_s=LONG_S) as stream:
        while True:
            await stream.send(b"x")
            with contextlib.suppress(TimeoutError):  # the time for the next byte
                async with asyncio.timeout(every_s):
                    await stream.response()


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize(("every_s", "busy"), [(0.3, False), (5, False), (0.3, True), (LONG_S, True)])
def test_a_client_that_sends_a_byte_now_and_then_loses_its_place(every_s, busy, nodes):
    async def story(site):
        client, began = site.client(site.leader), site.now
        site.narrow(client, 2)
        beside = asyncio.ensure_future(site.put(client, site.content(6 * BLOCK if busy else 0)))
        with pytest.raises(DeadlineExceeded):
            await client.inside(partial(trickle, client, every_s))
        assert site.now - began < CONFIG.block_s + 30
        assert (await beside).copies == nodes

    Site(f"trickle {every_s} {busy}", nodes).run(story)
