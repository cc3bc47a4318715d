"""What a webhook gets through crashes, partitions and routine work."""

import asyncio
from collections import defaultdict
from functools import partial

import pytest

from idunno.base.errors import Exhausted
from idunno.features.notify import api
from idunno.features.notify.core.damping import RESTART_S
from idunno.features.notify.service import notifier, process
from idunno.features.secrets.core.sealing import KEY_FILE
from idunno.wire.calls import Actor, Empty, Role
from tests.simulation.scenario import make
from tests.simulation.scenarios.support import node_of
from tests.support.seeds import seeds

ROOT = Actor("root@local", Role.ADMIN)
CHAT, OTHER = "https://chat.test/token", "https://other.test/token"
BOTH = ["open", "closed"]


class Receiver:
    def __init__(self):
        self.messages, self.hanging, self.attempts = defaultdict(list), set(), 0

    async def deliver(self, url, message):
        self.attempts += 1
        if url in self.hanging:
            await asyncio.sleep(process.DELIVER_S)
            return "no response"
        self.messages[url].append(message)
        await asyncio.sleep(0.5)
        return ""

    def states(self, kind, subject="", url=CHAT):
        events = (event for message in self.messages[url] for event in message["events"])
        return [event.state for event in events if (event.kind, event.subject) == (kind, subject)]


@pytest.fixture
def hook(monkeypatch):
    receiver = Receiver()
    monkeypatch.setattr(process, "deliver", receiver.deliver)
    return receiver


async def call(world, method, request):
    leader = await world.has_leader()
    return await world.inside(
        leader.name, partial(node_of(leader).local.call, method, request, timeout_s=30, actor=ROOT)
    )


def run(story, nodes=3, seed="notify", partition_s=0):
    """`story` gets the nodes' names, the leader's first. A partition isolates the leader."""

    async def whole(world):
        world.start()
        await call(world, api.ADD, api.NewTarget(CHAT))
        await asyncio.sleep(5)
        if partition_s:
            others = [one.name for one in world.machines if one is not world.leader()]
            cluster.faults.lasts(partition_s, world.partition([world.leader().name], others), [])
        await story(world, *(one.name for one in sorted(world.machines, key=lambda one: one is not world.leader())))

    cluster = make(seed, nodes, clients=0)
    cluster.world.run(whole, limit_s=1500)


@pytest.mark.parametrize("seed", seeds(2))
def test_a_killed_leader_is_reported_once(hook, seed):
    async def story(world, leader, *_):
        world.lose_power(leader)
        await world.until(lambda: hook.states("node-failed", leader), "the opening", 17)
        world.start(leader)
        await asyncio.sleep(40)
        assert hook.states("node-failed", leader) == BOTH
        assert len(hook.messages[CHAT]) == 2

    run(story, seed=seed)


@pytest.mark.parametrize("has_arrived", [True, False])
def test_a_leader_that_dies_during_a_delivery_loses_no_event(hook, has_arrived):
    async def story(world, leader, victim, *_):
        hook.hanging = set() if has_arrived else {CHAT}
        world.kill(victim)
        await world.until(lambda: hook.attempts, "an attempt")
        world.kill(leader)
        world.start(victim, leader)
        hook.hanging.clear()
        await asyncio.sleep(45)
        assert hook.states("node-failed", victim) == ["open"] * has_arrived + BOTH

    run(story)


@pytest.mark.parametrize("seed", seeds(2))
@pytest.mark.parametrize("reporter_dies", [True, False])
def test_one_survivor_reports_a_lost_quorum(hook, seed, reporter_dies):
    async def story(world, *_):
        world.kill("n1", "n2", "n3")
        await asyncio.sleep(20)
        assert hook.states("no-quorum") == ["open"]
        if reporter_dies:
            world.kill(hook.messages[CHAT][0]["sender"])
        world.start("n1", "n2", "n3")
        await asyncio.sleep(60)
        assert hook.states("no-quorum") == BOTH

    run(story, 5, seed)


def test_both_sides_of_a_partition_report_and_close(hook):
    async def story(world, leader, *_):
        await asyncio.sleep(65)
        assert hook.states("no-quorum") == hook.states("node-failed", leader) == BOTH

    run(story, partition_s=25)


def test_a_quorum_that_returns_only_briefly_is_one_problem(hook):
    async def story(world, leader, other, _):
        for _ in range(3):
            world.kill(leader, other)
            await asyncio.sleep(20)
            world.start()
            await asyncio.sleep(8)
        await asyncio.sleep(30)
        assert hook.states("no-quorum") == BOTH

    run(story)


def test_a_loss_that_could_not_be_sent_is_reported_afterwards(hook):
    async def story(world, leader, other, _):
        hook.hanging.add(CHAT)
        world.kill(leader, other)
        await asyncio.sleep(40)
        world.start()
        hook.hanging.clear()
        await asyncio.sleep(60)
        assert hook.states("no-quorum") == BOTH

    run(story)


def test_a_node_that_restarts_alone_reports_and_remembers_that(hook):
    async def story(world, *names):
        world.lose_power(*names)
        world.start("n2")
        await asyncio.sleep(RESTART_S + 10)
        assert hook.states("no-quorum") == ["open"]
        world.lose_power("n2")
        world.start()
        await asyncio.sleep(40)
        assert hook.states("no-quorum") == BOTH

    run(story)


@pytest.mark.parametrize("nodes", [2, 3])
def test_restarts_send_nothing_but_a_forgotten_node_is_reported(hook, nodes):
    async def story(world, *names):
        for name in names:
            await world.stop(name)
            await asyncio.sleep(120)
            world.start(name)
            await asyncio.sleep(5)
        await asyncio.gather(*map(world.stop, names))
        for name in names:
            world.start(name)
            await asyncio.sleep(40)
        assert hook.messages == {}
        await world.stop("n2")
        await world.until(lambda: hook.messages, "a message", RESTART_S + 15)

    run(story, nodes)


def test_a_failing_target_is_a_problem_delays_no_other_and_catches_up(hook):
    async def story(world, leader, victim, _):
        await call(world, api.ADD, api.NewTarget(OTHER))
        hook.hanging.add(OTHER)
        world.kill(victim)
        await world.until(lambda: hook.states("node-failed", victim), "the opening", 17)
        world.start(victim)
        await world.until(lambda: hook.states("notification"), "the target's problem", 120)
        hook.hanging.clear()
        await world.until(lambda: hook.states("notification") == BOTH, "its closing", 120)
        assert hook.states("node-failed", victim, OTHER) == BOTH

    run(story)


def test_the_heartbeat_needs_a_quorum_and_a_removed_target_gets_nothing(hook):
    async def story(world, leader, *others):
        await call(world, api.REMOVE, await call(world, api.ADD, api.NewTarget(CHAT)))
        await call(world, api.ADD, api.NewTarget(OTHER, heartbeat=True))
        await asyncio.sleep(70)
        world.kill(*others)
        await asyncio.sleep(70)
        assert hook.messages == {OTHER: [None, None]}

    run(story)


def test_targets_are_bounded_and_fail_visibly_without_their_key(hook):
    async def story(world, name):
        for number in range(9):
            await call(world, api.ADD, api.NewTarget(f"{CHAT}{number}"))
        with pytest.raises(Exhausted):
            await call(world, api.ADD, api.NewTarget(OTHER))
        world.kill(name)
        for file in (KEY_FILE, notifier.FILE):
            world.machine(name).disk.put(file, b"damaged")
        world.start()
        assert all("key" in one.error for one in (await call(world, api.TEST, Empty())).targets)

    run(story, 1)
