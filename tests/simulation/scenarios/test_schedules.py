"""Schedules in whole clusters. Their runs fail, because the input is missing."""

from __future__ import annotations

import asyncio

from idunno.coordinator.api import STATUS, Status
from idunno.features.schedules.api import ADD_SCHEDULE, RUN_SCHEDULE, AddSchedule, RunSchedule, ScheduleSpec
from idunno.features.schedules.service import launcher, records
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.wire.calls import Actor, Role
from tests.simulation.clients import Client, Promises
from tests.simulation.scenarios.support import node_of
from tests.simulation.world import ADMIN, World

OWNER = Actor(ADMIN, Role.ADMIN)
SPEC = ScheduleSpec(
    name="s", dataset=DatasetSpec(model="model", input="sdfs:in/", output="sdfs:out/"), cron="* * * * *"
)


def test_each_minute_runs_once_while_leaders_die_and_the_status_shows_a_failed_run(monkeypatch):
    monkeypatch.setattr(records, "VERSIONS_KEPT", 1)
    monkeypatch.setattr(launcher, "JOBS_KEPT", 2)
    world = World("schedules", 3)
    client = Client(world, 1, Promises())
    minutes = {}  # by job

    def note_jobs(machine, node, index, payload):
        minutes.update((job.job, job.submitted_ms // 60_000) for job in node.machine.ledger.jobs())

    async def at_follower(method, request, actor=OWNER):
        machine = next(machine for machine in world.machines if machine is not world.leader())
        return await world.inside(
            machine.name, lambda: node_of(machine).local.call(method, request, timeout_s=10, actor=actor)
        )

    async def story(world):
        world.start()
        await world.add_admin()
        assert await client.inside(lambda: client.deploy("model"))
        await at_follower(ADD_SCHEDULE, AddSchedule(SPEC))
        for late_s in (-0.1, 0.003):  # just before a run is due, and while it starts
            leader = await world.has_leader()
            clocks = node_of(leader).clocks
            now_ms = await world.inside(leader.name, lambda clocks=clocks: asyncio.sleep(0, clocks.now_ms()))
            await asyncio.sleep(60 - now_ms % 60_000 / 1000 + late_s)
            world.lose_power(leader.name)
            await asyncio.sleep(10)
            world.start(leader.name)
            await asyncio.sleep(20)
        first, second = minutes.values()
        assert second == first + 1
        await at_follower(RUN_SCHEDULE, RunSchedule("s", "now"))
        ledger = node_of(await world.has_leader()).machine.ledger
        await world.until(lambda: ledger.newest(3) == [list(minutes)[1], "now"], "the oldest job expires")
        for actor in (OWNER, Actor("bob", Role.USER)):
            (entry,) = (await at_follower(STATUS, Status(), actor)).attention
            assert entry.title == "The last run of schedule s failed"
            assert ("sdfs:in/" in entry.why) == (actor == OWNER)

    world.on_applied.append(note_jobs)
    world.run(story, limit_s=300)
