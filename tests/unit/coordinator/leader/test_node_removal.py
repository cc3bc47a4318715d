# Who goes is looked up in what all have acknowledged, whichever node is asked.
from __future__ import annotations

import asyncio
from typing import Any, cast
from unittest.mock import Mock

import pytest

from idunno.base.errors import Conflict, DeadlineExceeded, NotFound, NotLeader
from idunno.base.ids import NodeId
from idunno.coordinator.api import NODE_LEAVE, NODE_REMOVE, LeaveNode, RemoveDead
from idunno.coordinator.leader.node_removal import Departures, Drained
from idunno.coordinator.messages import LEFT
from idunno.coordinator.service import CoordinatorService
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord
from idunno.features.volumes.service.moves import VolumeMoves
from idunno.wire.calls import Actor, Empty, Peer, Role
from idunno.wire.certificates import make_ca
from tests.support.state_machine import ADMIN, N1, N2, N3, SYSTEM, node
from tests.unit.coordinator.fakes import FakeCall, FakeCluster, FakeNode

CA_PEM, CA_KEY_PEM = make_ca()


async def no_volumes(node: NodeId, models: tuple[str, ...], timeout_s: float) -> None:
    raise AssertionError("no node holds a volume")


async def nothing_to_move(node: object) -> str:
    return ""


class Elector:
    def __init__(self, told: list[str]) -> None:
        self._told = told

    def begin_leaving(self, node: NodeId) -> None:
        self._told.append("is not to vote")

    def end_leaving(self, node: NodeId) -> None: ...


def cluster(told: list[str] | None = None, drained: Drained | None = None, move_volumes=no_volumes) -> FakeCluster:
    """`told` hears what the elector does; `drained` moves copies."""
    made = FakeCluster()
    made.begin([N1, N2, N3])
    for name, there in made.nodes.items():
        CoordinatorService(there.coordinator, there, ca_pem=CA_PEM, ca_key_pem=lambda: CA_KEY_PEM)
        elector = cast(Any, Elector(told if told is not None else []))
        Departures(
            there.coordinator,
            elector,
            made.peers(name),
            there,
            move_volumes=move_volumes,
            drained=drained or nothing_to_move,
        )
    made.lead(N1)
    return made


def place_volume(world, holder):
    for there in world.nodes.values():
        there.driver.machine.volumes.put(VolumeRecord("notes", 1, holder=holder, is_open=True))


async def add_holder(world):
    holder = node(4)
    await world.nodes[N1].coordinator.propose(c.AddNode(holder, "t-node"), actor=SYSTEM, timeout_s=5)
    world.down.add(holder.node)
    place_volume(world, holder.node)
    return holder.node


@pytest.mark.parametrize("asked", [N1, N2, N3])
async def test_leave_names_a_volume_that_the_previous_leader_moved(asked):
    async def move_and_step_down(node, models, timeout_s):
        if world.nodes[N1].driver.is_leader:
            place_volume(world, N3)
            world.lead(N2)
            raise NotLeader("the leader changed")

    world = cluster(move_volumes=move_and_step_down)
    gone = await world.nodes[asked].ask(NODE_LEAVE, LeaveNode(await add_holder(world), "r1"), ADMIN)
    assert gone.text.count("notes") == 1


async def test_a_node_stays_if_the_move_that_the_previous_leader_began_fails():
    world = cluster(move_volumes=lambda *arguments: moves.move_all_from(*arguments))
    holder, machine = await add_holder(world), world.nodes[N1].driver.machine
    moves = VolumeMoves(Mock(machine=machine), Mock(), Mock())
    machine.volumes.put(VolumeRecord("notes", 1, epoch=1, holder=N3, error="the disk is full"))
    with pytest.raises(Conflict, match="notes"):
        await world.nodes[N1].ask(NODE_LEAVE, LeaveNode(holder, "r1", ("notes",)), ADMIN)
    assert machine.roster.find(holder)


async def test_leave_names_the_volume_if_the_previous_release_forwarded_it():
    async def move(node, models, timeout_s):
        place_volume(world, N3)

    world = cluster(move_volumes=move)
    forwarder = Peer(Actor(N3, Role.NODE), node=N3)
    gone = await world.nodes[N1].ask(NODE_LEAVE, LeaveNode(await add_holder(world), "r1"), ADMIN, forwarder)
    assert gone.text.count("notes") == 1


async def test_requests_that_are_repeated_after_a_remove_still_warn_of_the_lost_volume():
    world = cluster()
    holder, forwarder = await add_holder(world), Peer(Actor(N3, Role.NODE), node=N3)
    remove, leave = (NODE_REMOVE, RemoveDead(holder, "r1")), (NODE_LEAVE, LeaveNode(holder, "r2", ("notes",)))
    for method, request in (remove, remove, leave):
        gone = await world.nodes[N1].ask(method, request, ADMIN, forwarder)
        assert "idunno volume restore notes" in gone.text


async def test_a_node_that_is_behind_does_not_say_that_a_newcomer_does_not_exist() -> None:
    world, newcomer = cluster(), node(4)
    await world.nodes[N1].coordinator.propose(c.AddNode(newcomer, "t-node"), actor=SYSTEM, timeout_s=5)
    behind = world.nodes[N3]
    assert behind.driver.machine.roster.find(newcomer.node) is None
    gone = await behind.ask(NODE_REMOVE, RemoveDead(newcomer.name, "r1"), ADMIN)
    assert (gone.id, gone.text) == (newcomer.node, "its certificate no longer works")
    with pytest.raises(NotFound):
        await behind.ask(NODE_REMOVE, RemoveDead("nobody", "r2"), ADMIN)


async def test_what_a_node_that_is_behind_passes_on_twice_is_done_once_and_said_twice() -> None:
    world, newcomer = cluster(), node(4)
    await world.nodes[N1].coordinator.propose(c.AddNode(newcomer, "t-node"), actor=SYSTEM, timeout_s=5)
    world.down.add(newcomer.node)  # it does not hear that it is out
    gone = await world.nodes[N3].ask(NODE_LEAVE, LeaveNode(newcomer.name, "r1"), ADMIN)
    assert "safe to switch it off" in gone.text
    passed_on = Peer(Actor(N3, Role.NODE), node=N3)
    again = await world.nodes[N1].ask(NODE_LEAVE, LeaveNode(newcomer.node, "r1"), ADMIN, passed_on)
    assert again.text == "it is out of the cluster"


async def test_a_node_whose_copies_cannot_be_moved_keeps_its_vote_and_the_reason_is_told_once() -> None:
    async def refuse(node: NodeId) -> str:
        story.append("asked to move")
        raise Conflict("3 blocks need 4 other nodes that are present; away: n3")

    story: list[str] = []

    world = cluster(story, refuse)
    with pytest.raises(Conflict, match="away: n3"):
        await world.nodes[N3].ask(NODE_LEAVE, LeaveNode(N2, "r1"), ADMIN)
    assert story == ["asked to move"]


async def test_copies_are_moved_before_the_vote_goes() -> None:
    async def move(node: NodeId) -> str:
        told.append("moved")
        return "all is elsewhere"

    told: list[str] = []

    world = cluster(told, move)
    newcomer = node(4)
    await world.nodes[N1].coordinator.propose(c.AddNode(newcomer, "t-node"), actor=SYSTEM, timeout_s=5)
    world.down.add(newcomer.node)
    gone = await world.nodes[N1].ask(NODE_LEAVE, LeaveNode(newcomer.node, "r1"), ADMIN)
    assert gone.text == "all is elsewhere; it is safe to switch it off"
    assert told == ["moved", "is not to vote", "moved"], "what came meanwhile is looked at too"


def test_what_takes_too_long_is_named_before_whoever_asked_has_given_up() -> None:
    async def never(node: NodeId) -> str:
        await asyncio.Event().wait()
        raise AssertionError

    async def run() -> None:
        there = cluster().nodes[N1]
        departures = Departures(
            there.coordinator, cast(Any, Elector([])), cast(Any, None), there, move_volumes=no_volumes, drained=never
        )
        async with asyncio.timeout(0.2):
            with pytest.raises(DeadlineExceeded, match="n2 still holds copies that other nodes lack"):
                await departures._take_out(N2, "r1", ADMIN, 0.2, leave=True)

    asyncio.run(asyncio.wait_for(run(), 20))


async def test_a_node_that_asked_for_its_own_leaving_hears_of_it_though_its_call_is_cut_off_with_the_last_step() -> (
    None
):
    world, newcomer = cluster(), node(4)
    await world.nodes[N1].coordinator.propose(c.AddNode(newcomer, "t-node"), actor=SYSTEM, timeout_s=5)
    world.nodes[newcomer.node] = there = FakeNode(world, newcomer.node)
    leader, cut, told, commit = world.nodes[N1], asyncio.Event(), asyncio.Event(), world.commit

    async def left(call: FakeCall) -> Empty:
        await cut.wait()  # a word to another machine takes its time
        told.set()
        return Empty()

    def cut_off(payload: bytes, at: NodeId) -> Any:
        """As the server does: with the entry its connection is cut, and with that its call."""
        answer = commit(payload, at)
        asking.cancel()
        return answer

    there.register(LEFT, left)
    world.commit = cut_off  # type: ignore[method-assign]
    passed_on = Peer(Actor(newcomer.node, Role.NODE), node=newcomer.node)
    asking = asyncio.ensure_future(leader.ask(NODE_LEAVE, LeaveNode(newcomer.node, "r1"), ADMIN, passed_on))
    with pytest.raises(asyncio.CancelledError):
        await asking
    cut.set()
    await told.wait()
    assert leader.driver.machine.roster.find(newcomer.node) is None


async def test_a_node_that_is_told_that_it_has_left_answers_whoever_asked_it_to() -> None:
    world = cluster()
    departures = Departures(
        world.nodes[N3].coordinator,
        cast(Any, Elector([])),
        world.peers(N3),
        world.nodes[N3],
        move_volumes=no_volumes,
        drained=nothing_to_move,
    )
    place_volume(world, N3)
    asked = asyncio.Event()

    async def never(call: object) -> None:  # the leader's answer does not come
        asked.set()
        await asyncio.Event().wait()

    world.nodes[N1].handlers[NODE_LEAVE.name] = never
    asking = asyncio.ensure_future(world.nodes[N3].ask(NODE_LEAVE, LeaveNode(N3, "r1"), ADMIN))
    await asked.wait()
    place_volume(world, N2)
    departures.has_left()
    gone = await asking
    assert "it is safe to switch it off" in gone.text
    assert "notes" in gone.text
