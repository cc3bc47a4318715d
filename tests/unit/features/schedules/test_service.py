"""When schedules run, as whom, and what they leave behind."""

from __future__ import annotations

import asyncio
from itertools import count
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, NotFound, PermissionDenied, Unavailable
from idunno.base.tasks import is_set_within
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.team_commands import Share, Transfer
from idunno.features.dashboard.service.metrics import of_schedules
from idunno.features.schedules.api import ACCEPT_SCHEDULE, PAUSE_SCHEDULE, REMOVE_SCHEDULE, RESUME_SCHEDULE, SCHEDULES
from idunno.features.schedules.service import launcher, records, service
from idunno.node.services.status_report import status
from idunno.wire.calls import Empty
from tests.support.state_machine import ADMIN, ALICE, BOB, READER, namespace_state
from tests.support.status import record, seen
from tests.unit.features.schedules.support import MIDNIGHT_MS, running

pytestmark = pytest.mark.virtual_time


def monitored(cluster):
    """The titles in a follower's status, and its metrics that are not 0."""
    schedules = cluster.nodes[1].service.overview()
    titles = [entry.title for entry in status(replace(seen(record(1)), schedules=schedules)).attention]
    values = {metric.name.removeprefix("idunno_schedule_"): metric.samples[0][1] for metric in of_schedules(schedules)}
    return titles, {name: value for name, value in values.items() if value}


async def test_it_runs_at_its_local_time_as_its_owner_with_the_serving_version():
    async with running() as cluster:
        assert (await cluster.add("0 2,3 * * *", time_zone="Europe/Berlin")).next_run == "2027-01-01T01:00:00.000Z"
        await cluster.at(90)
        cluster.deployed()
        await cluster.at(150)
        await cluster.run(actor=ADMIN)
        assert cluster.started == [60, 120, 150]
        jobs = [(job.client, job.model_version) for job in cluster.machine.ledger.jobs()]
        assert jobs == [("alice", 1), ("alice", 2), ("alice", 2)]


async def test_times_that_pass_during_a_run_are_made_up_once_after_it():
    async with running() as cluster:
        cluster.run_s = 35 * 60
        await cluster.add()
        await cluster.at(25)
        cluster.run_s = 5
        assert (await cluster.add(output="sdfs:elsewhere/")).state == "running"
        with pytest.raises(Conflict, match="still writing"):
            await cluster.run()
        await cluster.at(55)
        assert cluster.started == [10, 45, 50]


async def test_times_that_pass_during_an_outage_are_made_up_once():
    async with running() as cluster:
        await cluster.add()
        await cluster.at(15)
        cluster.elect(None)
        await cluster.at(603)
        cluster.elect(cluster.nodes[1])
        await cluster.at(615)
        assert cluster.started == [10, 603, 610]


async def test_schedules_with_one_output_take_turns():
    async with running() as cluster:
        cluster.run_s = 15 * 60
        await cluster.add()
        await cluster.add(name="t", output="sdfs:s/")
        await cluster.at(56)
        assert [job.dataset.schedule for job in cluster.machine.ledger.jobs()] == list("stst")
        assert monitored(cluster)[0] == []


@pytest.mark.parametrize("away_s", [0, 1, 8, None])
@pytest.mark.sampled
async def test_each_time_runs_once_wherever_the_leader_freezes_or_dies(monkeypatch, away_s):
    monkeypatch.setattr(records, "VERSIONS_KEPT", 1)
    monkeypatch.setattr(launcher, "JOBS_KEPT", 1)
    for step in count(1):
        async with running() as cluster:
            old, new = cluster.nodes
            await cluster.add("* * * * *")
            await cluster.at(1.5)
            old.freezes_at = old.calls + step
            if not await is_set_within(old.frozen, 60):
                break
            new.follow(new)
            if away_s is None:
                await old.tasks.end()
            else:  # it goes on as if it still led
                await asyncio.sleep(away_s)
                old.thawed.set()
            await cluster.at(2.5)
            cluster.elect(new)
            assert (await cluster.info()).last_success.startswith("2027-01-01T00:02"), step
            await cluster.at(3.5)
            assert cluster.started == [1, 2, 3], step
    assert step > 15


async def test_it_follows_the_cluster_time_forward_and_back():
    async with running() as cluster:
        await cluster.add()
        cluster.offset_ms += 1_000 * 60_000
        await cluster.at(1_005)
        cluster.offset_ms -= 1_000 * 60_000
        cluster.do(c.SetTimeBack(cluster.time_ms()), ADMIN)
        await cluster.at(25)
        assert cluster.started[1:] == [10, 20]


async def test_pause_resume_run_and_remove():
    async with running() as cluster:
        await cluster.add()
        assert (await cluster.call(PAUSE_SCHEDULE)).next_run is None
        assert (await cluster.add(all=True)).state == "paused"
        await cluster.at(15)
        assert monitored(cluster) == ([], {"paused": 1})
        for _ in range(3):  # retries, during and after the run
            await cluster.run()
            await asyncio.sleep(3)
        await cluster.at(35)
        await cluster.call(RESUME_SCHEDULE)
        await cluster.at(45)
        await cluster.add("42,47 * * * *")
        await cluster.at(48)
        await cluster.call(REMOVE_SCHEDULE)
        await cluster.at(120)
        assert cluster.started == [15, 40, 47]
        assert cluster.machine.namespace.below(records.SCHEDULES) == []
        with pytest.raises(NotFound, match="idunno schedule ls"):
            await cluster.run()


async def test_a_reused_name_inherits_nothing():
    async with running() as cluster:
        await cluster.add()
        await cluster.at(15)
        await cluster.leader.tasks.end()  # so the old runs stay
        await cluster.call(REMOVE_SCHEDULE)
        info = await cluster.add(actor=BOB)
        assert (info.owner, info.job, info.last_run) == ("bob", "", None)


@pytest.mark.parametrize("cause", ["code of bob", "restored"])
async def test_another_owner_of_the_model_or_a_restore_pauses_it_until_it_is_resumed(cause):
    async with running() as cluster:
        await cluster.add()
        if cause == "restored":
            cluster.machine.roster.cluster = "d" * 32
        else:
            cluster.do(c.Undeploy("digits"))
            cluster.do(c.DeleteFile("models/digits"))
            cluster.deployed(actor=BOB)
        assert cause in (await cluster.add(all=True)).reason  # as `apply` does
        await cluster.at(25)
        assert monitored(cluster) == (["Schedule s is paused"], {"paused": 1, "paused_by_cluster": 1})
        with pytest.raises(Conflict, match="idunno schedule resume s"):
            await cluster.run()
        await cluster.call(RESUME_SCHEDULE)
        await cluster.at(35)
        assert (cluster.started, monitored(cluster)[0]) == ([30], [])


async def test_a_failed_run_shows_in_status_and_metrics_until_one_succeeds():
    async with running() as cluster:
        cluster.error = "the input is empty"
        await cluster.add()
        await cluster.at(15)
        cluster.error = ""
        cluster.do(c.ForgetJob((await cluster.info()).job))
        assert "the input is empty" in (await cluster.info()).last_error
        assert monitored(cluster) == (["The last run of schedule s failed"], {"failed": 1})
        await cluster.at(25)
        assert monitored(cluster) == ([], {"last_success_timestamp_seconds": MIDNIGHT_MS / 1000 + 20 * 60 + 5})


@pytest.mark.parametrize("cause", ["may not read", "may no longer start jobs", "no model"])
async def test_a_run_that_cannot_start_has_failed(cause):
    async with running() as cluster:
        await cluster.add()
        if cause == "may not read":
            cluster.refusals[ALICE] = PermissionDenied(cause)
        else:
            cluster.do(c.Undeploy("digits") if cause == "no model" else c.RevokeUser("alice"), ADMIN)
        await cluster.at(15)
        assert cause in (await cluster.info()).last_error
        assert monitored(cluster) == (["The last run of schedule s failed"], {"failed": 1})
        with pytest.raises((PermissionDenied, NotFound), match=cause):  # an admin does not lend it rights
            await cluster.run(actor=ADMIN)
        assert cluster.started == []
        assert cluster.machine.audit.records()[-1].detail.startswith("did not start")


@pytest.mark.parametrize(("until", "state"), [(63, "success"), (72, "failed")])
async def test_a_transient_error_is_retried_for_ten_minutes(until, state):
    async with running() as cluster:
        await cluster.add("@hourly")
        cluster.refusals[ALICE] = Unavailable("busy")
        await cluster.at(until)
        cluster.refusals.clear()
        await cluster.at(80)
        assert (await cluster.info()).last_state == state


async def test_users_see_and_change_their_own_and_admins_all():
    async with running() as cluster:
        await cluster.add()
        await cluster.add(name="t", actor=BOB)
        for actor, names in ((ALICE, ["s"]), (BOB, ["t"]), (READER, []), (ADMIN, ["s", "t"])):
            assert [info.name for info in (await cluster.call(SCHEDULES, Empty(), actor)).schedules] == names
        changes = [cluster.call(method, actor=BOB) for method in (PAUSE_SCHEDULE, RESUME_SCHEDULE, REMOVE_SCHEDULE)]
        for change in (*changes, cluster.add(actor=BOB), cluster.run(actor=BOB)):
            with pytest.raises(PermissionDenied, match="belongs to alice"):
                await change
        assert (await cluster.add("@daily", actor=ADMIN)).owner == "alice"


async def test_bad_schedules_and_too_many_are_refused(monkeypatch):
    monkeypatch.setattr(service, "USER_SCHEDULES_MAX", 1)
    monkeypatch.setattr(service, "SCHEDULES_MAX", 2)
    async with running() as cluster:
        for options in ({"name": "a/b"}, {"cron": "daily"}, {"dry_run": True}, {"column": "x" * 9_000}):
            with pytest.raises(InvalidArgument):
                await cluster.add(**options)
        for actor, limit in ((ALICE, "alice has 1"), (ADMIN, "the cluster has 2")):
            await cluster.add(name=actor.name, actor=actor)
            with pytest.raises(Exhausted, match=limit):
                await cluster.add(actor=actor)


@pytest.mark.slow
async def test_a_frequent_schedule_fills_neither_the_ledger_nor_the_store():
    async with running() as cluster:
        await cluster.add("* * * * *")
        await cluster.at(200.5)
        assert cluster.started == list(range(1, 201))
        assert len(list(cluster.machine.ledger.jobs())) == launcher.JOBS_KEPT
        state = namespace_state(cluster.machine.namespace)
        assert sum(len(file.versions) for file in state.files) <= 2 * records.VERSIONS_KEPT + 2
        assert not state.tombstones


async def test_nodes_make_no_calls_between_runs_and_an_unchanged_schedule_is_not_written():
    async with running() as cluster:
        await cluster.add("@daily")
        entries = len(cluster.log)
        await cluster.add("@daily")
        await cluster.call(RESUME_SCHEDULE)
        await cluster.at(1)
        calls = [node.calls for node in cluster.nodes]
        await cluster.at(23 * 60)
        assert ([node.calls for node in cluster.nodes], len(cluster.log)) == (calls, entries)


def clients(cluster):
    return [job.client for job in cluster.machine.ledger.jobs()]


async def transfer(cluster, actor):
    cluster.do(Transfer((("model", "digits"),), "alice", "bob"), actor)
    call = SimpleNamespace(actor=actor, remaining_s=lambda: 10)
    return await cluster.leader.service.transfer(call, "s", "alice", "bob")


async def test_transferred_schedule_runs_as_its_giver_until_it_is_accepted():
    async with running() as cluster:
        cluster.run_s = 120
        await cluster.add()
        assert await transfer(cluster, ALICE)
        await cluster.at(11)
        await cluster.call(ACCEPT_SCHEDULE, actor=BOB)
        cluster.put("s/notes")
        cluster.put("s/a.00000.parquet")  # by the run in progress
        await cluster.at(25)
        assert clients(cluster) == ["alice", "bob"]
        assert [cluster.machine.namespace.latest(name).owner for name in ("s/a.00000.parquet", "s/notes")] == [
            "bob",
            "alice",
        ]
        with pytest.raises(PermissionDenied):
            await cluster.call(PAUSE_SCHEDULE)


@pytest.mark.parametrize("has_location", [True, False])
async def test_admins_transfer_accepts_for_a_user_who_has_the_locations(has_location):
    async with running() as cluster:
        await cluster.add()
        if not has_location:
            cluster.refusals[BOB] = PermissionDenied("may not read")
        assert bool(await transfer(cluster, ADMIN)) != has_location
        await cluster.at(15)
        assert clients(cluster) == ["bob" if has_location else "alice"]


async def test_co_owner_cannot_use_the_locations_of_the_owner():
    async with running() as cluster:
        await cluster.add()
        cluster.do(Share((("schedule", "s"),), "alice", "bob"))
        cluster.refusals[BOB] = PermissionDenied("may not read")
        await cluster.call(PAUSE_SCHEDULE, actor=BOB)
        calls = [cluster.call(method, actor=BOB) for method in (ACCEPT_SCHEDULE, RESUME_SCHEDULE)]
        for attempt in (*calls, cluster.run(actor=BOB), cluster.add(output="sdfs:bob/", actor=BOB)):
            with pytest.raises(PermissionDenied):
                await attempt
        cluster.refusals.clear()
        info = await cluster.add("@daily", actor=BOB)
        assert (info.owner, info.runs_as) == ("alice", "bob")
        await cluster.call(REMOVE_SCHEDULE, actor=BOB)
        assert (await cluster.add()).co_owners == []
        actions = [record.action for record in cluster.machine.audit.records() if record.actor == "bob"]
        assert actions == ["user.login", "schedule.pause", "schedule.change", "schedule.remove"]
