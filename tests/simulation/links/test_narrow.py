"""A slow link costs its own time and nothing else, for as long as it stays."""

import asyncio
from functools import partial

import pytest

from tests.simulation import clients
from tests.simulation.joining import grow
from tests.simulation.links.support import BLOCK, MBIT, Site, combinations
from tests.simulation.scenarios.support import node_of

pytestmark = pytest.mark.sampled_in_ci
SLACK = 1.25


def arrange(site, place):
    """The slow node, and a chain of three in which it has this place."""
    first, second = site.followers
    return {
        "entry": (first, [first, second, site.leader]),
        "middle": (first, [second, first, site.leader]),
        "last": (first, [second, site.leader, first]),
        "leader": (site.leader, [first, site.leader, second]),
    }[place]


async def assert_in_time(site, transfers, size, mbit):
    began = site.now
    results = await asyncio.gather(*transfers)
    assert site.now - began <= SLACK * size / (mbit * MBIT)
    site.assert_nobody_was_given_up()
    return results


@pytest.mark.parametrize(
    ("mbit", "puts", "place"),
    combinations([2, 5, 20], [1, 4], ["entry", "middle", "last", "leader", "client"], smoke=(5, 1, "last")),
)
def test_puts_take_the_time_of_the_link(mbit, puts, place):
    async def story(site):
        slow, (entry, *chain) = arrange(site, "entry" if place == "client" else place)
        client = site.client(entry)
        site.narrow(client if place == "client" else slow, mbit)
        # Twelve blocks exceed an entry node's places. They cost much, so only one rate has them.
        size = (3 if puts == 1 or mbit == 2 else 1) * BLOCK
        transfers = [site.put(client, site.content(size), chain=chain) for _ in range(puts)]
        for response in await assert_in_time(site, transfers, puts * size, mbit):
            assert (response.copies, response.degraded) == (3, False)

    Site(f"puts {mbit} {puts} {place}", 3).run(story)


@pytest.mark.parametrize(("nodes", "depth_s"), [(2, 0.1), (5, 0.1), (3, 0.4)])
def test_puts_through_every_node_share_one_link(nodes, depth_s):
    """Each has connections of its own, so none of them sees the whole queue."""

    async def story(site):
        site.narrow(site.followers[0], 2, depth_s)
        transfers = [site.put(site.client(entry), site.content(2 * BLOCK)) for entry in site.world.machines]
        for response in await assert_in_time(site, transfers, nodes * 2 * BLOCK, 2):
            assert (response.copies, response.degraded) == (min(nodes, 4), False)

    Site(f"every entry {nodes}", nodes).run(story)


@pytest.mark.parametrize("slow", ["entry", "client", "holder", "client of a relay"])
@pytest.mark.parametrize(("mbit", "gets"), [(2, 1), (2, 4), (20, 4)])
def test_gets_take_the_time_of_the_link(mbit, gets, slow):
    async def story(site):
        content, entry = site.content(3 * BLOCK), site.leader
        await site.put(site.client(entry), content, "file")
        if slow in ("holder", "client of a relay"):
            entry = await newcomer_without_blocks(site)
        client = site.client(entry)
        site.narrow(client if "client" in slow else site.leader, mbit)
        transfers = [site.get(client, "file") for _ in range(gets)]
        assert all(got == content for got in await assert_in_time(site, transfers, gets * len(content), mbit))

    Site(f"gets {mbit} {gets} {slow}", 1).run(story)


async def newcomer_without_blocks(site):
    """Its disk is too full for repair, so it relays every read."""
    machine = await grow(site.world)
    machine.disk.capacity_bytes = 1_000_000_000
    await site.world.until(lambda: machine.started and node_of(machine).machine.roster.users(), "it has the log")
    return machine


@pytest.mark.parametrize("slow", ["entry", "client"])
def test_a_put_and_a_get_use_both_directions_of_one_connection(slow):
    async def story(site):
        client, content = site.client(site.leader), site.content(3 * BLOCK)
        await site.put(client, content, "file")
        site.narrow(client if slow == "client" else site.leader, 2)
        transfers = [site.get(client, "file"), site.put(client, site.content(3 * BLOCK))]
        # A node reads nothing while its own writes are held up, so the directions may take turns.
        await assert_in_time(site, transfers, 6 * BLOCK, 2)

    Site(f"both directions {slow}", 1).run(story)


@pytest.mark.parametrize("beside_a_put", [False, True])
@pytest.mark.parametrize("slow", ["target", "source"])
def test_repair_sends_each_block_once(slow, beside_a_put):
    async def story(site):
        source = site.leader
        await site.put(site.client(source), site.content(2 * BLOCK))
        link = site.narrow(source, 2) if slow == "source" else None
        target = await grow(site.world)
        queue = link.up if link else site.narrow(target, 2).down
        await site.world.until(lambda: queue.carried_bytes > BLOCK / 8, "repair has begun", 120)
        blocks = 5 if beside_a_put else 2
        if beside_a_put:
            await site.put(site.client(source), site.content(3 * BLOCK))
        await site.world.until(lambda: site.blocks_on(target) == blocks, "all blocks are copied", 120)
        assert queue.carried_bytes < 1.05 * blocks * BLOCK
        site.assert_nobody_was_given_up()

    Site(f"repair {slow}", 1).run(story)


def test_a_node_that_joins_gets_the_snapshot_and_the_small_files():
    async def story(site):
        client, files = site.client(site.leader), 600
        for _ in range(files // 50):
            await asyncio.gather(*(site.put(client, site.content(4_000)) for _ in range(50)))
        new = await grow(site.world)
        link, began = site.narrow(new, 2), site.now
        while site.now - began < 30:
            assert (await site.put(client, b"meanwhile", timeout_s=5)).copies >= 3
            await asyncio.sleep(1)
        assert site.cluster.checkers.counts["snapshot installed"] >= 1
        assert (await site.put(client, b"afterwards")).copies == 4
        assert files * 4_000 < link.down.carried_bytes < 1.5 * files * 4_000

    Site("snapshot", 3).run(story)


@pytest.mark.parametrize("place", ["last", "leader"])
def test_a_job_ends_beside_a_put(place, monkeypatch):
    monkeypatch.setattr(clients, "PUT_S", 60.0)  # even a small upload waits for its turns

    async def story(site):
        slow, (entry, *chain) = arrange(site, place)
        client = site.client(entry)
        site.narrow(slow, 2)
        putting = asyncio.ensure_future(site.put(site.client(entry), site.content(3 * BLOCK), chain=chain))
        await asyncio.sleep(5)
        assert await client.inside(partial(client.deploy, "model"))
        await client.inside(partial(client.run_job, "model", 2_000, 500))
        assert [job.info.state for job in site.cluster.promises.jobs.values()] == ["success"]
        await client.inside(client.verify)
        await putting
        site.assert_nobody_was_given_up()

    Site(f"job {place}", 3).run(story)
