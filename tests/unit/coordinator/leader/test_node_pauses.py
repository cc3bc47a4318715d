"""Paused nodes: what the machine keeps of a pause, and what its admins are told."""

from __future__ import annotations

import msgspec
import pytest

from idunno.base.errors import Conflict, ConnectionLost, InvalidArgument, NotFound
from idunno.base.times import iso_time
from idunno.coordinator import api
from idunno.coordinator.leader.node_pauses import NodePauses
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION, Pause, may_work
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import ADMIN, HOUR_MS, N1, N2, N3, SYSTEM, World, machine_from, node, snapshot_of
from tests.unit.coordinator.fakes import FakeCluster


def works(world: World) -> bool:
    return may_work(world.machine.roster.node(N2), world.machine.now_ms)


def test_a_pause_ends_at_its_time_or_when_the_node_is_resumed() -> None:
    world = World.newest()
    assert works(world)
    world.do(c.PauseNode(N2, True, world.now_ms + HOUR_MS), ADMIN)
    world.now_ms += HOUR_MS - 1
    world.put("f")
    assert not works(world)
    world.now_ms += 1
    world.put("f")
    assert works(world)
    world.do(c.PauseNode(N2, True), ADMIN)
    assert not works(world)
    assert world.do(c.PauseNode(N2, False), ADMIN).changed
    assert works(world)
    assert not world.do(c.PauseNode(N2, False), ADMIN).changed


def test_a_second_pause_changes_only_the_end_and_a_repeated_request_nothing() -> None:
    world = World.newest()
    began_ms = world.now_ms
    world.do(c.PauseNode(N2, True), ADMIN, "r1")
    world.now_ms += 1_000
    world.do(c.PauseNode(N2, True, 9_000), ADMIN, "r2")
    assert world.machine.roster.node(N2).pause == Pause("root", began_ms, 9_000)
    world.do(c.PauseNode(N2, False), ADMIN, "r3")
    world.do(c.PauseNode(N2, True, 9_000), ADMIN, "r2")
    assert works(world)


def test_a_pause_outlives_the_process_and_snapshots_and_goes_with_the_node() -> None:
    world = World.newest()
    world.do(c.PauseNode(N2, True), ADMIN)
    world.do(c.SetPresence(N2, "stopped", 0, "was stopped"), SYSTEM)
    world.do(c.UpdateNode(N2, "h:1", 5, 1, "", ""), Actor(N2, Role.NODE))
    world.machine = machine_from(snapshot_of(world.machine))
    assert not works(world)
    newcomer = node(4)
    for _ in range(2):
        world.do(c.AddNode(newcomer, "t-node"), SYSTEM)
        assert may_work(world.machine.roster.node(newcomer.node), world.machine.now_ms)
        world.do(c.PauseNode(newcomer.node, True), ADMIN)
        world.do(c.RemoveNode(newcomer.node), ADMIN)


def test_a_time_that_is_set_back_leaves_a_pause_the_rest_of_its_length() -> None:
    world = World.newest()
    world.now_ms = 100 * HOUR_MS
    world.do(c.PauseNode(N2, True, 102 * HOUR_MS), ADMIN)
    world.do(c.PauseNode(N3, True), ADMIN)
    world.do(c.SetTimeBack(50 * HOUR_MS), ADMIN)
    assert world.machine.roster.node(N2).pause == Pause("root", 50 * HOUR_MS, 52 * HOUR_MS)
    assert world.machine.roster.node(N3).pause == Pause("root", 50 * HOUR_MS)


def test_the_first_releases_never_see_the_field() -> None:
    world = World()
    with pytest.raises(Conflict, match="`idunno upgrade` raises it"):
        world.do(c.PauseNode(N2, True), ADMIN)
    assert b"pause" not in msgspec.msgpack.encode(world.machine.roster.node(N2))


def cluster() -> FakeCluster:
    made = FakeCluster()
    made.begin([N1, N2, N3])
    for there in made.nodes.values():
        NodePauses(there.coordinator, there)
    made.lead(N1)
    entry = c.Entry(c.FORMAT, made.now_ms, ADMIN.name, "admin", "", c.RaiseVersion(STATE_MACHINE_VERSION))
    made.commit(c.encode_entry(entry), N1)
    return made


async def test_any_node_takes_a_pause_by_name_and_tells_by_whom_and_until_when() -> None:
    world = cluster()
    now = iso_time(world.now_ms)
    told = await world.nodes[N3].ask(api.NODE_PAUSE, api.PauseNode("n2", "r1"), ADMIN)
    assert told == api.NodePause(N2, "n2", f"by root since {now}, until it is resumed")
    told = await world.nodes[N3].ask(api.NODE_PAUSE, api.PauseNode("n2", "r2", for_ms=HOUR_MS), ADMIN)
    end = iso_time(world.now_ms + HOUR_MS)
    assert told == api.NodePause(N2, "n2", f"by root since {now}, until {end}", end)
    world.trouble.append(ConnectionLost("the answer was lost"))
    for request in ("r3", "r4"):
        told = await world.nodes[N3].ask(api.NODE_RESUME, api.ResumeNode(N2, request), ADMIN)
        assert told == api.NodePause(N2, "n2", "")


async def test_what_cannot_be_is_refused_with_what_to_do() -> None:
    world = cluster()
    with pytest.raises(NotFound, match="`idunno members`"):
        await world.nodes[N1].ask(api.NODE_PAUSE, api.PauseNode("n9", "r1"), ADMIN)
    for until_ms in (world.now_ms, -5, 1 << 62):
        with pytest.raises(InvalidArgument, match="the cluster's time is 1970"):
            await world.nodes[N1].ask(api.NODE_PAUSE, api.PauseNode("n2", "r1", until_ms=until_ms), ADMIN)
