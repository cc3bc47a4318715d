# Which node runs a stream, in whole clusters whose streams' processes are fakes.
from __future__ import annotations

import asyncio

import pytest

from idunno.base.errors import PermissionDenied, Unconfirmed
from idunno.client.api import Cluster as Api
from idunno.features.streams.api import (
    ADD_STREAM,
    LEASE_S,
    PAUSE_STREAM,
    REMOVE_STREAM,
    RESUME_STREAM,
    AddStream,
    ByName,
)
from idunno.features.streams.core.specs import spec_of
from idunno.features.streams.service import records, run, turns
from idunno.wire.calls import Actor, Role
from tests.simulation.clients import Client, Promises
from tests.simulation.fakes.streams import SimProcesses
from tests.simulation.scenarios.support import node_of
from tests.simulation.world import World

BROKER = "redis://127.0.0.1"


class Streams:
    def __init__(self, world, client):
        self.world, self.client = world, client
        self.of = {machine.name: machine.stream_processes for machine in self.world.machines}

    async def call(self, method, *arguments, **options):
        client = self.client
        return await client.inside(
            lambda: getattr(Api(client.session, client.files, None), method)(*arguments, **options)
        )

    async def add(self, name="s", **options):
        topics = {"source": f"{BROKER}/{name}-in", "target": f"{BROKER}/{name}-out"}
        return await self.call("add_stream", name, "model", **topics | options)

    async def info(self):
        return (await self.call("streams"))[0]

    def working(self):
        """The machines with a process that has a lease, and the assignment of each."""
        return {
            machine.name: process.assignment
            for machine in self.world.machines
            if machine.running and machine.stream_processes
            for process in machine.stream_processes.started
            if process.loop is machine.loop and process.has_lease
        }

    async def moves_from(self, name, within_s):
        await self.world.until(lambda: self.working().keys() - {name}, f"a takeover from {name}", within_s)
        return (self.working().keys() - {name}).pop()

    def starts(self):
        return sum(len(one.started) for one in self.of.values() if one)


def tell(story, **processes):
    world = World(story.__qualname__, 3)
    client = Client(world, 1, Promises())
    for machine in world.machines:
        machine.stream_processes = processes.get(machine.name, SimProcesses())

    async def whole(world):
        world.start()
        await world.has_leader()
        await world.add_admin()
        assert await client.inside(lambda: client.deploy("model"))
        await story(Streams(world, client), world)

    world.run(whole, limit_s=120)


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(turns, "PATIENCE_S", 4.0)
    monkeypatch.setattr(run, "SILENT_S", 5.0)


def test_a_stream_moves_when_its_node_dies_restarts_stops_or_is_cut_off(monkeypatch):
    monkeypatch.setattr(records, "CLAIMS_KEPT", 2)

    async def story(streams, world):
        first = (await streams.add()).node
        attempts = [streams.working()[first].attempt]

        async def moved(old, within_s):
            new = await streams.moves_from(old, within_s)
            attempts.append(streams.working()[new].attempt)
            return new

        world.kill(first)
        second = await moved(first, 10)
        world.start(first)
        await asyncio.sleep(3)
        heal = world.partition([second], [name for name in streams.of if name != second])
        cut_s = world.scheduler.now
        third = await moved(second, 10)
        await asyncio.sleep(cut_s + LEASE_S - world.scheduler.now)
        assert list(streams.working()) == [third]
        heal()
        await world.until(lambda: streams.of[second].started[-1].has_ended, "the end of the old process")
        await asyncio.sleep(3)
        await world.stop(third)
        assert streams.of[third].started[-1].has_ended
        fourth = await moved(third, 3)
        world.start(third)
        await asyncio.sleep(3)
        world.kill(fourth)
        world.start(fourth)
        fifth = await moved("", 6)
        assert (await streams.info()).takeovers == 4
        assert len(node_of(world.machine(fifth)).machine.namespace.history(f"{records.FOLDER}s.claim")) <= 2
        await streams.call("remove_stream", "s")
        assert not streams.working()
        assert not node_of(await world.has_leader()).machine.namespace.below(records.FOLDER)
        assert (await streams.add()).takeovers == 0
        await moved("", 1)
        assert attempts == sorted(set(attempts))

    tell(story)


def test_only_a_change_restarts_a_process_and_a_pause_waits_for_its_end():
    async def story(streams, world):
        added = await streams.add()
        assert (added.state, added.lag, added.group) == ("running", 7, "idunno-s")
        await streams.add()
        await streams.call("resume_stream", "s")
        assert streams.starts() == 1
        assert (await streams.add(max_failures=5)).state == "running"
        assert streams.starts() == 2
        assert streams.working()[added.node].spec.max_failures == 5
        streams.of[added.node].fault = "hang"
        await streams.call("pause_stream", "s")
        assert streams.of[added.node].started[-1].has_ended
        streams.of[added.node].fault = ""
        paused = await streams.add(max_failures=6)
        assert (paused.state, streams.starts()) == ("paused", 2)
        assert (await streams.call("resume_stream", "s")).succeeded > paused.succeeded > 0

        node, user = node_of(world.machine("n1")), Actor("ann", Role.USER)
        add = AddStream(spec_of("t", "model", f"{BROKER}/a", f"{BROKER}/b"))
        for method in (ADD_STREAM, PAUSE_STREAM, RESUME_STREAM, REMOVE_STREAM):
            request = add if method is ADD_STREAM else ByName("s")
            with pytest.raises(PermissionDenied):
                await world.inside("n1", lambda m=method, r=request: node.local.call(m, r, timeout_s=5, actor=user))

        world.kill(added.node)
        with pytest.raises(Unconfirmed, match=f"{added.node} has not confirmed"):
            await streams.call("pause_stream", "s")

    tell(story)


def test_streams_are_spread_and_leave_a_paused_node():
    async def story(streams, world):
        assert sorted([(await streams.add(name)).node for name in "abc"]) == ["n1", "n2", "n3"]
        await streams.call("pause", "n2")
        await asyncio.sleep(4)
        assert {(one.state, one.node) for one in await streams.call("streams")} == {
            ("running", "n1"),
            ("running", "n3"),
        }
        assert streams.of["n2"].started[-1].has_ended

    tell(story)


def test_a_stream_waits_for_a_node_with_its_connector():
    async def story(streams, world):
        assert "pip install 'idunno[redis]'" in (await streams.add()).reason
        assert [one.title for one in (await streams.call("status")).attention] == ["Stream s is waiting"]
        streams.of["n3"].installed = {"redis"}
        assert await streams.moves_from("", 4) == "n3"

    tell(story, n1=SimProcesses({"kafka"}), n2=None, n3=SimProcesses(set()))


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("fault", ["broker", "crash", "hang"])
def test_a_node_that_cannot_run_a_stream_lets_another_try(fault):
    async def story(streams, world):
        first = (await streams.add()).node
        streams.of[first].fault = fault
        second = await streams.moves_from(first, 15)
        assert list(streams.working()) == [second]

    tell(story)


@pytest.mark.usefixtures("impatient")
def test_a_broker_that_is_down_for_all_moves_its_stream_less_and_less():
    async def story(streams, world):
        assert (await streams.add()).reason == "the broker does not respond"
        await asyncio.sleep(60)
        assert all(one.started for one in streams.of.values())
        assert (await streams.info()).takeovers <= 7  # after 3 * 4 s, 3 * 8 s and 16 s; not every 4 s

    tell(story, **{name: SimProcesses(fault="broker") for name in ("n1", "n2", "n3")})


def test_a_stream_of_another_cluster_is_paused_until_it_is_resumed():
    async def story(streams, world):
        spec = spec_of("s", "model", f"{BROKER}/a", f"{BROKER}/b")
        restored = records.Settings(spec=spec, cluster="before", owners=[], added_by="root")
        await world.inside("n1", lambda: node_of(world.machine("n1")).streams._records.put_settings(restored))
        await asyncio.sleep(4)
        info = await streams.info()
        assert (info.state, streams.starts()) == ("paused", 0)
        assert "idunno stream resume s" in info.reason
        node = (await streams.call("resume_stream", "s")).node
        assert streams.working()[node].owners

    tell(story)
