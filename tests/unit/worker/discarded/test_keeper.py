"""A worker notices an app's first data, and no process starts or stays without it."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from idunno.base.errors import DiskFailed
from idunno.sandbox.kept.sets import Summary
from idunno.worker.discarded.pace import Pace, Work
from idunno.worker.discarded.records import RECENT_MS, SetRecord, first_among, last_stored
from tests.support.state_machine import N1
from tests.unit.features.config.support import change
from tests.unit.features.volumes.support import KEEP, node
from tests.unit.worker.discarded.site import DATABASE, Site, data


async def with_scratch(site):
    process = site.start()
    process.folder.written, process.folder.at_rest = data("tmpab12.png"), Summary()
    await site.serve(process, 50)
    return process


@pytest.mark.parametrize("written", [DATABASE, data("notes.json")])
async def test_a_request_too_short_for_the_cpu_clock_gets_a_volume_and_ends_the_other_processes(written):
    async with Site() as site:
        first, other = site.start(), site.start("other")
        await asyncio.sleep(5)
        first.folder.written = written
        await site.serve(first, 1)
        await asyncio.sleep(6)
        assert site.kept == "first"
        assert (first.runner.retire.await_count, other.runner.retire.await_count) == (0, 1)


async def test_scratch_files_hold_requests_once_a_minute_and_do_not_delay_other_data():
    async with Site() as site:
        process = await with_scratch(site)
        assert (site.kept, process.runner.holds) == (None, 1)
        process.folder.written, process.folder.at_rest = data("tmpcd34.png", "notes.json"), data("notes.json")
        await site.serve(process, 3)
        assert site.kept == "first"


@pytest.mark.parametrize(
    ("left", "is_clean", "kept"),
    [(data("tmpzz99.png"), False, None), (data("tmpzz99.png"), True, "first"), (data("a.json"), False, "first")],
)
async def test_the_scratch_file_of_a_request_that_was_cut_off_is_no_data(left, is_clean, kept):
    async with Site() as site:
        process = await with_scratch(site)
        process.folder.written = left
        await site.end(process, is_clean=is_clean)
        await site.keeper.before_start("m")
        assert site.kept == kept
        assert site.sets.records["first"].files == list(left.files)


@pytest.mark.parametrize(("is_web", "kept"), [(True, "first"), (False, None)])
async def test_a_file_that_outlasts_long_requests_is_data_unless_a_job_may_own_it(is_web, kept):
    async with Site() as site:
        process = site.start()
        process.folder.written, process.runner.rests, process.is_web = data("a.json"), False, is_web
        await site.serve(process, 30)
        assert site.kept is None
        await site.serve(process, 40)
        assert site.kept == kept


async def test_no_process_starts_until_the_log_has_answered_about_the_last_one():
    async with Site() as site:
        process, site.has_leader = site.start(), False
        process.folder.written = DATABASE
        await site.end(process)
        await site.keeper.before_start("m")
        assert site.keeper.obstacle("m")
        site.has_leader = True
        await asyncio.sleep(4)
        assert (site.kept, site.keeper.obstacle("m")) == ("first", "")


async def test_a_start_waits_for_what_a_stopping_process_saves():
    async with Site() as site:
        process = site.start()
        process.runner.is_stopping = True
        start = asyncio.create_task(site.keeper.before_start("m"))
        await asyncio.sleep(3)
        process.folder.written = data("state.pkl")
        await site.end(process, is_clean=True)
        await start
        assert site.kept == "first"


@pytest.mark.parametrize("requests", [0, 1])
async def test_what_a_process_without_the_kept_files_saves_is_data_only_after_a_request(requests):
    async with Site() as site:
        old, new = site.start(), site.start("new")
        await site.serve(new, requests)
        for process in (old, new):
            process.folder.written = data("state.pkl")
            await site.end(process, is_clean=True)
            await site.keeper.keep_now("m")
        record = site.sets.records["new"]
        assert (site.kept, record.files, record.has_data) == ("first", ["state.pkl"], bool(requests))


async def test_a_replacement_learns_of_a_write_during_its_load():
    async with Site() as site:
        old = site.start()
        await asyncio.sleep(5)
        old.folder.written = DATABASE
        await site.keeper.before_serving(site.start("new"))
        assert site.kept == "first"


async def test_a_check_that_a_loan_overtakes_does_not_undo_it():
    async with Site() as site:
        process = site.start()
        process.folder.written = DATABASE
        check = asyncio.create_task(site.keeper.refused_files(process))
        await asyncio.sleep(0)
        await site.sets.on_claimed("first", "m.1.1", ())
        assert await check == []
        assert process.record.lent_by == "m.1.1"


async def test_a_set_gives_way_to_a_longer_history_on_another_node():
    async with Site() as site:
        other = replace(
            site.record("elsewhere", has_data=True, awaits_volume=True), loaded_ns=1, ended_ms=site.wall_ms()
        )

        async def everywhere(model):
            return [other]

        site.keeper.offers.everywhere, process = everywhere, site.start()
        process.folder.written = DATABASE
        await site.end(process)
        await site.keeper.before_start("m")
        assert site.kept is None
        other = replace(other, is_gone=True)
        await asyncio.sleep(65)
        assert site.kept == "first"


async def test_data_that_cannot_be_kept_yet_or_read_prevents_sleep():
    async with Site() as site:
        process, site.has_leader = site.start(), False
        assert await site.keeper.refused_files(process) == []
        process.folder.written = DATABASE
        assert await site.keeper.refused_files(process) == ["notes.db"]
        process.folder.summary = AsyncMock(side_effect=DiskFailed("unreadable"))
        with pytest.raises(DiskFailed):
            await site.keeper.refused_files(process)


async def test_the_end_of_ephemeral_leaves_the_restart_to_the_settings():
    async with Site() as site:
        site.world.do(KEEP, node(N1))
        site.world.do(change(ephemeral=True))
        process = site.start("ephemeral")
        await asyncio.sleep(3)
        site.world.do(change("ephemeral"))
        await asyncio.sleep(5)
        assert site.machine.has_volume("m")
        process.runner.retire.assert_not_awaited()


def ran(name, from_ms, to_ms, **fields):
    return SetRecord(name, "m", 1, "", "", from_ms * 10**6, ended_ms=to_ms, **fields)


def test_the_longest_run_wins_unless_it_is_long_past():
    long, running = ran("long", 0, 10 * RECENT_MS), ran("running", 10 * RECENT_MS, 0)
    assert first_among([running, long], 10 * RECENT_MS + 1000) is long
    assert first_among([running, long], 12 * RECENT_MS) is running


def test_only_the_last_set_of_the_previous_release_is_offered_and_only_once():
    earlier = ran("earlier", 0, 5)
    assert last_stored([ran("last", 6, 7), earlier]) == {"last"}
    assert not last_stored([ran("of this release", 6, 7, has_data=False), earlier])
    assert not last_stored([replace(earlier, awaits_volume=False)])


def test_a_costly_check_is_rare_unless_there_were_requests():
    pace, work = Pace(), Work(1.0, 0, 1.0)
    for _ in range(2):
        pace.on_checked(0.0, 1.0, work)

    def due_s(now):
        return next(second for second in range(999) if pace.is_due(second, now, has_data=False))

    assert due_s(work._replace(request_s=2.0)) < 10 < due_s(work._replace(cpu_s=2.0)) < due_s(work)
