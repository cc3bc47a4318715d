"""A link that passes pings and loses full-size packets is named, and stops no write."""

import asyncio
import itertools
from functools import partial

import pytest

from idunno.base.errors import Exhausted, IdunnoError, Unconfirmed
from idunno.sdfs.client.file_client import source_of
from idunno.sdfs.core.api import PUT_SMALL, PutSmallFile
from tests.simulation.links.support import SAID_S, Site, combinations
from tests.simulation.scenarios.support import lead, node_of

FIRST_S, NEXT_S, NAMED_S = 30, 3, 60
SIZE = 5_000_000


async def named(site, asked):
    """The nodes whose links the status of this node names."""
    status = await site.status(asked)
    return {problem.node for problem in status.attention if "link" in problem.kind}


async def until_named(site, asked, suspects, since):
    while not (names := await named(site, asked)):
        assert site.now - since < NAMED_S
        await asyncio.sleep(2)
    assert names <= {machine.name for machine in suspects}
    assert not (await site.status(asked)).healthy


async def assert_calm(site, seconds=60):
    """No leader hands over, and no node comes and goes."""
    leader = await site.world.has_leader()
    before = site.cluster.checkers.elections, leader.node.machine.roster.nodes()
    await asyncio.sleep(seconds)
    assert (site.cluster.checkers.elections, leader.node.machine.roster.nodes()) == before


async def assert_recovery(site, client):
    site.links.packet_bytes_max.clear()
    since = site.now
    while True:
        await asyncio.sleep(2)
        status = await site.status(leader := await site.world.has_leader())
        if not (await named(site, leader) or status.degraded or status.copies_missing):
            break
        assert site.now - since < 120, status.why
    assert status.healthy or len(site.world.machines) == 2  # two nodes have only one voter
    response = await site.put(client, site.content(SIZE), timeout_s=NEXT_S)
    assert (response.copies, response.degraded) == (min(4, len(site.world.machines)), False)


async def assert_job_is_quick(site, client):
    """One task on the bad node would hold it up for longer."""
    began = site.now
    await client.inside(partial(client.run_job, "model", 2_000, 200))
    assert [job.info.state for job in site.cluster.promises.jobs.values()] == ["success"]
    assert site.now - began < 20


async def assert_puts_go_on(site, client, chain=None):
    nodes, since = len(site.world.machines), site.now
    for limit_s in (FIRST_S, NEXT_S, NEXT_S):
        began = site.now
        response = await site.put(client, site.content(SIZE), chain=chain, timeout_s=120)
        assert site.now - began < limit_s
        assert (response.copies, response.degraded) == (min(4, nodes - 1), nodes <= 4)
        if nodes > 4:  # a spare ends the first put before the node is found
            await asyncio.sleep(since + FIRST_S - site.now)


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize(
    ("nodes", "place"),
    combinations([3, 5, 7], ["entry", "middle", "last", "leader", "leader and entry"], smoke=(3, "leader")),
)
def test_writes_go_on_without_the_node_and_repair_follows(nodes, place):
    async def story(site):
        bad = site.leader if "leader" in place else site.followers[0]
        order = [machine for machine in site.world.machines if machine is not bad]
        order.insert(0 if "entry" in place else min(nodes, 4) - 1 if place == "last" else 1, bad)
        client, since = site.client(*order), site.now
        site.limit(site.around(bad, client))
        await assert_puts_go_on(site, client, order[1:4])
        await until_named(site, order[1] if order[0] is bad else order[0], [bad], since)
        await asyncio.sleep(20)
        await assert_calm(site)
        assert site.ever_failed == {bad.name}
        await assert_recovery(site, client)
        if nodes == 3:
            assert site.blocks_on(bad) == 4

    Site(f"{place} of {nodes}", nodes).run(story)


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize("who", ["leader", "follower"])
@pytest.mark.parametrize("how", ["in", "out", "no handshake"])
def test_one_direction_or_a_lower_limit_is_handled_alike(how, who):
    async def story(site):
        bad = site.leader if who == "leader" else site.followers[0]
        good = [machine for machine in site.world.machines if machine is not bad]
        client, since = site.client(*good), site.now
        pairs = {"in": [(one, bad) for one in good], "out": [(bad, one) for one in good]}.get(how, site.around(bad))
        site.limit(pairs, 1_000 if how == "no handshake" else 1_420)
        await site.put(client, site.content(SIZE), chain=[bad, good[1]], timeout_s=FIRST_S)
        await until_named(site, good[0], [bad], since)
        await asyncio.sleep(20)
        await assert_calm(site)
        assert (await site.put(client, site.content(SIZE), timeout_s=NEXT_S)).copies == 2
        assert site.ever_failed == {bad.name}

    Site(f"{how} {who}", 3).run(story)


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize("who", ["leader", "follower", "last follower"])
@pytest.mark.parametrize("nodes", [2, 3, 7])
def test_status_names_the_node_without_any_traffic(nodes, who):
    async def story(site):
        bad = {"leader": site.leader, "follower": site.followers[0], "last follower": site.followers[-1]}[who]
        since, suspects = site.now, site.world.machines if nodes == 2 else [bad]
        site.limit(site.around(bad))
        for asked in site.world.machines:
            await until_named(site, asked, suspects, since)
        await asyncio.sleep(10)
        await assert_calm(site)
        assert site.ever_failed <= {bad.name}
        if nodes == 3:  # one peer alone would suggest a bad pair
            leader = await site.world.has_leader()
            (title,) = (one.title for one in (await site.status(leader)).attention if "link" in one.kind)
            assert all(machine.name in title for machine in site.world.machines)

    Site(f"idle {who} of {nodes}", nodes).run(story)


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize("traffic", [True, False])
@pytest.mark.parametrize(("nodes", "a", "b"), [(3, 0, 1), (3, 0, 2), (3, 1, 2), (5, 0, 2), (5, 1, 3), (5, 2, 4)])
def test_one_bad_pair_costs_one_of_its_nodes(nodes, a, b, traffic):
    async def story(site):
        machines = [site.leader, *site.followers]
        pair, since = [machines[a], machines[b]], site.now
        others = [machine for machine in machines if machine not in pair]
        site.limit(itertools.permutations(pair))
        if traffic:
            client = site.client(pair[0], *others)
            await site.put(client, site.content(SIZE), chain=[pair[1], *others], timeout_s=FIRST_S)
        await until_named(site, others[0], pair, since)
        await asyncio.sleep(20)
        await assert_calm(site)
        assert site.ever_failed in ({pair[0].name}, {pair[1].name})
        for entry in machines:
            response = await site.put(site.client(entry, *others), site.content(SIZE), timeout_s=NEXT_S)
            assert response.copies == min(4, nodes - 1)

    Site(f"pair {a} {b} of {nodes}", nodes).run(story)


@pytest.mark.parametrize("nodes", [2, 3, 5])
def test_if_all_links_are_bad_a_put_says_why_and_never_makes_a_single_replica(nodes):
    async def story(site):
        client, since = site.client(site.leader), site.now
        site.limit(itertools.permutations(site.world.machines, 2))
        with pytest.raises(IdunnoError) as refused:
            await site.put(client, site.content(SIZE), timeout_s=50)
        assert names_any(str(refused.value), site.followers)
        assert client.waits[0][0] - since < SAID_S
        assert names_any(client.waits[0][1], site.followers)
        await until_named(site, site.leader, site.world.machines, since)
        await assert_calm(site)
        assert site.cluster.checkers.elections <= 3
        assert (await site.world.has_leader()).node.machine.roster.present == nodes
        await assert_recovery(site, client)

    Site(f"all of {nodes}", nodes).run(story)


@pytest.mark.parametrize("size", [SIZE, 4_000])
@pytest.mark.parametrize("entry", ["leader", "follower"])
def test_each_of_two_nodes_refuses_puts_and_names_the_link(entry, size):
    async def story(site):
        machine = site.leader if entry == "leader" else site.followers[0]
        site.limit(site.around(machine), 1_000)  # no handshake passes, so no report reaches the leader
        await asyncio.sleep(FIRST_S)
        files, began = node_of(machine).context.files, site.now
        with pytest.raises(Exhausted, match="carries no data"):
            await site.world.inside(machine.name, partial(files.put, source_of(site.content(size)), "file"))
        assert site.now - began < FIRST_S
        assert node_of(site.leader).machine.namespace.find("file") is None

    Site(f"{entry} of two", 2).run(story)


def names_any(text, machines):
    return any(machine.name in text for machine in machines)


@pytest.mark.parametrize("first", ["link", "death"])
def test_a_bad_link_and_a_dead_node_leave_no_single_replica(first):
    async def story(site):
        (bad, dead), client = site.followers, site.client(site.leader)
        steps = [partial(site.limit, site.around(bad)), partial(site.world.kill, dead.name)]
        for step in steps if first == "link" else reversed(steps):
            step()
            await asyncio.sleep(40)
        for size in (SIZE, 100):
            try:
                response = await site.put(client, site.content(size), timeout_s=20)
            except IdunnoError:
                continue
            assert response.copies >= 2

    Site(f"{first} first", 3).run(story)


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_new_leader_does_not_take_the_node_back(nodes):
    async def story(site):
        bad, successor = site.followers[:2]
        client = site.client(successor)
        assert await client.inside(partial(client.deploy, "model"))
        site.limit(site.around(bad))
        await asyncio.sleep(FIRST_S)
        failed = node_of(successor).machine.roster.node(bad.id)
        await lead(site.world, successor)
        await asyncio.sleep(10)
        await assert_job_is_quick(site, client)
        assert (failed.presence, node_of(successor).machine.roster.node(bad.id)) == ("failed", failed)

    Site(f"new leader of {nodes}", nodes).run(story)


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize("fault", ["freezes", "is cut off"])
def test_a_node_that_is_silent_altogether_has_no_bad_link(fault):
    async def story(site):
        silent, other = site.followers
        for seconds in (1, 4, 9, 12):
            if fault == "freezes":
                site.world.freeze(silent.name)
                end = partial(site.world.thaw, silent.name)
            else:
                end = site.world.partition([silent.name], [site.leader.name, other.name])
            site.cluster.faults.lasts(seconds, end, [])
            for _ in range(seconds + 14):
                await asyncio.sleep(1)
                assert await named(site, other) == set()

    Site(f"a node {fault}", 3).run(story)


def test_a_small_file_whose_entry_is_stuck_is_not_acknowledged_by_the_leader_alone():
    async def story(site):
        site.limit(site.around(site.followers[0]))
        request, call = PutSmallFile("p", "small"), site.leader.node.local.call
        with pytest.raises(Unconfirmed):
            await site.world.inside(site.leader.name, partial(call, PUT_SMALL, request, body=bytes(4000), timeout_s=60))

    Site("small on two", 2).run(story)


def test_a_client_whose_own_link_is_bad_gets_no_node_blamed():
    async def story(site):
        client, since = site.client(*site.world.machines), site.now
        site.limit((client, machine) for machine in site.world.machines)
        with pytest.raises(IdunnoError) as refused:
            await site.put(client, site.content(SIZE), timeout_s=45)
        assert names_any(str(refused.value), site.world.machines)
        assert client.waits[0][0] - since < SAID_S
        assert site.ever_failed == set()

    Site("bad client", 3).run(story)


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize("who", ["leader", "follower"])
def test_a_job_and_a_get_go_on(who):
    async def story(site):
        bad = site.leader if who == "leader" else site.followers[0]
        client, content = site.client(bad, *(one for one in site.world.machines if one is not bad)), site.content(SIZE)
        await site.put(client, content, "file")
        assert await client.inside(partial(client.deploy, "model"))
        site.limit(site.around(bad, client))
        since = site.now
        assert await site.get(client, "file") == content
        assert site.now - since < FIRST_S
        await asyncio.sleep(since + FIRST_S - site.now)
        await assert_job_is_quick(site, client)

    Site(f"job {who}", 3).run(story)
