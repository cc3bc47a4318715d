# Full disks: what is held for the log and for snapshots, who gets it, and when it is whole again.
from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from idunno.base.disk import Buffer, Space
from idunno.base.errors import DiskFailed
from idunno.base.ids import Index, NodeId, Term
from idunno.consensus.core.events import HardState
from idunno.consensus.core.messages import Install
from idunno.consensus.snapshots import Snapshots
from idunno.consensus.storage import snapshot_file as files
from idunno.consensus.storage.disk_reserve import LEAST_BYTES, RESERVE_PATH, Reserve
from idunno.consensus.storage.log import RESERVE_SEGMENTS, RESERVE_STATES_BYTES, Log
from tests.support.memory_disk import MemoryDisk, _MemoryFile
from tests.unit.consensus.drivers import BIG, CONFIG, WAIT_S, Snapshotting, until
from tests.unit.consensus.storage.support import add, content, run

KB = 1024
MORE = b"more" * 2 * KB
PATH = "log/space"
SEGMENT_BYTES = 64 * KB
WHOLE = RESERVE_SEGMENTS * SEGMENT_BYTES + RESERVE_STATES_BYTES
"""What a log of such segments holds."""


async def holding(size: int, free: int = 0) -> tuple[MemoryDisk, Reserve]:
    """A disk with a reserve of `size` and `free` bytes beside it."""
    disk = MemoryDisk()
    await disk.make_directory("log")
    reserve = Reserve(disk, PATH)
    await reserve.hold(size)
    disk.capacity_bytes = disk.used_bytes + free
    return disk, reserve


# -- the reserve itself ----------------------------------------------------------------------------


async def test_it_is_as_large_as_the_disk_allows_and_keeps_what_it_has_when_more_does_not_fit() -> None:
    disk, reserve = await holding(500 * KB, free=10 * KB)
    for sizes, held in (
        ((600, 520), 500),  # neither fits
        ((600, 400), 500),  # nor is less a reason to give some up
        ((600, 510, 400), 510),
        ((300, 200), 300),  # no more is wanted
    ):
        await reserve.hold(*(size * KB for size in sizes))
        assert (reserve.held_bytes, len(disk.content(PATH))) == (held * KB, held * KB)
    disk.capacity_bytes *= 10
    await reserve.hold(600 * KB, 400 * KB)
    assert reserve.held_bytes == 600 * KB


async def test_another_program_that_is_faster_costs_the_growth_and_nothing_else(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk, reserve = await holding(500 * KB, free=100 * KB)
    space = disk.space

    async def taken_at_once() -> object:
        found = await space()
        disk.capacity_bytes = disk.used_bytes
        return found

    monkeypatch.setattr(disk, "space", taken_at_once)
    await reserve.hold(600 * KB, 550 * KB)
    assert (reserve.held_bytes, len(disk.content(PATH))) == (500 * KB, 500 * KB)


async def test_on_a_full_disk_what_is_written_takes_as_much_of_it_as_it_needs() -> None:
    disk, reserve = await holding(500 * KB)
    await reserve.write(1, lambda: disk.replace("log/small", b"x"))
    assert reserve.held_bytes == 500 * KB - LEAST_BYTES
    disk.capacity_bytes = disk.used_bytes  # what was not needed, others took
    await reserve.write(100 * KB, lambda: disk.replace("log/large", bytes(100 * KB)))
    assert len(disk.content(PATH)) == reserve.held_bytes == 400 * KB - LEAST_BYTES
    with pytest.raises(DiskFailed, match="No space left"):
        await reserve.write(400 * KB, lambda: disk.replace("log/larger", bytes(400 * KB)))
    assert reserve.held_bytes == 400 * KB - LEAST_BYTES  # too little for it: kept for who needs less


async def test_a_disk_that_fails_and_is_not_full_gets_nothing_of_it() -> None:
    disk, reserve = await holding(500 * KB, free=10_000 * KB)
    disk.faults["replace"] = "Input/output error"
    with pytest.raises(DiskFailed, match="Input/output error"):
        await reserve.write(1, lambda: disk.replace("log/small", b"x"))
    assert reserve.held_bytes == 500 * KB


async def test_a_disk_that_refuses_to_give_it_free_leaves_it_whole_and_one_that_lost_it_has_the_space() -> None:
    disk, reserve = await holding(500 * KB)
    disk.faults["truncate"] = "Input/output error"
    with pytest.raises(DiskFailed, match="No space left"):
        await reserve.write(1, lambda: disk.replace("log/small", b"x"))
    assert reserve.held_bytes == 500 * KB
    disk.faults.clear()
    await disk.remove(PATH)  # by somebody who needed the space
    await disk.replace("log/other", bytes(500 * KB))
    tries = 0

    async def again() -> None:
        nonlocal tries
        tries += 1
        if tries == 1:
            raise DiskFailed("No space left on device")

    await reserve.write(1, again)
    assert (tries, reserve.held_bytes) == (2, 0)


async def test_what_was_given_free_is_not_taken_back_before_it_was_written_to() -> None:
    disk, reserve = await holding(500 * KB)
    tries = 0
    holding_again: asyncio.Task[None] | None = None

    async def write() -> None:
        nonlocal tries, holding_again
        tries += 1
        if tries == 2:
            holding_again = asyncio.create_task(reserve.hold(500 * KB))
            for _ in range(20):
                await asyncio.sleep(0)
        await disk.replace("log/large", bytes(100 * KB))

    await reserve.write(100 * KB, write)
    assert holding_again is not None
    await holding_again
    assert reserve.held_bytes == 400 * KB
    disk.capacity_bytes *= 2
    await reserve.hold(500 * KB)  # and it is whole as soon as that is possible
    assert reserve.held_bytes == 500 * KB


# -- the log ---------------------------------------------------------------------------------------


async def opened(disk: MemoryDisk, **options: Any) -> Log:
    return await Log.open(disk, segment_bytes=SEGMENT_BYTES, **options)


async def made() -> MemoryDisk:
    disk = MemoryDisk()
    await Log.create(disk, b"first", segment_bytes=SEGMENT_BYTES)
    return disk


async def full() -> tuple[MemoryDisk, Log]:
    """A log with one entry and its reserve, and not a byte beside them."""
    disk = await made()
    log = await opened(disk)
    await log.keep_reserve()
    disk.capacity_bytes = disk.used_bytes
    return disk, log


async def fill_segments(log: Log, count: int) -> None:
    """Append until so many more have been begun."""
    end = log._segment + count
    while log._segment < end:
        await add(log, log.terms.last + 1, (1, MORE))


@pytest.mark.slow
async def test_on_a_full_disk_terms_and_votes_are_still_written_though_others_take_each_byte() -> None:
    disk = MemoryDisk()
    await Log.create(disk, b"first")
    log = await Log.open(disk)
    await log.keep_reserve()
    for term in range(2, 2 + RESERVE_STATES_BYTES // LEAST_BYTES):
        disk.capacity_bytes = disk.used_bytes
        log.stage_hard(HardState(Term(term), NodeId("n2")))
        await log.flush()
        assert not log.short  # there is as much for segments as before
    assert (await Log.open(disk)).hard == HardState(Term(term), NodeId("n2"))


def test_where_writing_over_old_space_takes_new_the_reserve_gives_it(monkeypatch: pytest.MonkeyPatch) -> None:
    write = _MemoryFile.write

    async def copying(self: _MemoryFile, offset: int, data: Sequence[Buffer], **options: Any) -> None:
        self._disk._reserve(self._path, sum(map(len, data)))  # the old content goes only afterwards
        await write(self, offset, data, **options)

    monkeypatch.setattr(_MemoryFile, "write", copying)

    async def work() -> None:
        disk, log = await full()
        for _ in range(5):
            await add(log, log.terms.last + 1, (1, b"a delete"))
            disk.capacity_bytes = disk.used_bytes  # others take what came free
        disk.capacity_bytes *= 2
        assert [payload for _, payload in await content(await opened(disk))] == [b"first", *[b"a delete"] * 5]

    run(work())


async def test_a_log_is_short_from_the_first_segment_in_place_of_its_reserve_until_that_is_whole() -> None:
    disk, log = await full()
    await fill_segments(log, 1)
    assert log.short
    await log.keep_reserve()
    assert log.short  # no byte has come free
    await fill_segments(log, 1)
    log.terms.compact(await log.forget(Index(log.terms.last)))
    assert (log.short, len(disk.content(RESERVE_PATH))) == (False, WHOLE)  # two segments went
    await fill_segments(log, 1)
    assert log.short
    disk.capacity_bytes *= 2
    await log.keep_reserve()  # although nothing was written or cut
    assert (log.short, len(disk.content(RESERVE_PATH))) == (False, WHOLE)
    assert await log.read(log.terms.last, log.terms.last) == [MORE]


async def test_snapshots_of_a_log_that_is_short_take_no_segment_each() -> None:
    disk, log = await full()
    await fill_segments(log, 1)
    held = len(disk.content(RESERVE_PATH))
    for _ in range(3):
        await log.roll()
        await log.forget(Index(0))  # a tail is kept
    assert len(disk.content(RESERVE_PATH)) == held


async def test_a_segment_that_does_not_fit_takes_nothing_of_the_disk() -> None:
    """Some file systems reserve as much as there is before they refuse."""

    disk = await made()
    log = await opened(disk)
    await add(log, 2, (1, b"x"))
    disk.faults["write"] = "No space left on device"
    used = disk.used_bytes
    with pytest.raises(DiskFailed):
        await log.roll()
    assert disk.used_bytes == used


async def test_what_an_earlier_process_held_serves_while_the_log_is_opened() -> None:
    disk, _ = await full()
    snapshot = (Index(50), Term(7))  # ahead of the log, which begins anew: a segment and a hard state are written
    log = await opened(disk, snapshot=snapshot)
    assert (log.hard.term, log.terms.last) == (7, 50)


async def test_a_node_that_starts_on_a_full_disk_without_a_reserve_is_short() -> None:
    disk = await made()
    disk.capacity_bytes = disk.used_bytes
    log = await opened(disk)
    await log.keep_reserve()
    assert log.short
    disk.capacity_bytes *= 1000
    await log.keep_reserve()
    assert not log.short


@pytest.mark.parametrize("seed", range(10))
async def test_a_crash_while_the_reserve_is_used_loses_nothing_and_the_rest_of_it_is_found(seed: int) -> None:
    disk, log = await full()
    await fill_segments(log, 1)
    last = log.terms.last
    disk.crash(random.Random(seed))
    log = await opened(disk)
    assert log.terms.last == last
    await log.keep_reserve()
    await fill_segments(log, 1)


# -- nodes -----------------------------------------------------------------------------------------

SELDOM = replace(CONFIG, snapshot_entries=100_000, snapshot_bytes=1 << 30)
ONE = NodeId("n1")


def snapshots_of(cluster: Snapshotting, name: NodeId = ONE) -> Snapshots:
    snapshots = cluster.drivers[name]._snapshots
    assert snapshots is not None
    return snapshots


async def take(cluster: Snapshotting) -> None:
    """Have the only node take a snapshot for the sake of space, if it would now; returns at its
    end."""
    snapshots = snapshots_of(cluster)
    snapshots._cramped = True
    snapshots.consider(cluster.drivers[ONE].applied_index)
    await until(lambda: not snapshots.busy)
    snapshots._cramped = False


@pytest.mark.slow
async def test_with_all_disks_full_a_leader_that_dies_is_replaced() -> None:
    async with Snapshotting(config=SELDOM) as cluster:
        await cluster.fill(5)
        leader = await cluster.elected()
        for disk in cluster.disks.values():
            disk.capacity_bytes = disk.used_bytes
        await cluster.kill(leader.me)
        await cluster.fill(5)
        assert all(driver.problem is None for driver in cluster.drivers.values())


@pytest.mark.parametrize("due", [False, True])
async def test_a_snapshot_larger_than_the_free_space_is_written_into_what_is_held_for_it(due: bool) -> None:
    async with Snapshotting(voters=1, config=CONFIG if due else SELDOM) as cluster:
        await cluster.fill(20, BIG)
        disk, snapshots = cluster.disks[ONE], snapshots_of(cluster)
        if due:
            await until(lambda: snapshots.index and not snapshots.busy)
        else:
            await take(cluster)
        for _ in range(3):  # one behind the other, each a little larger
            await until(lambda: not snapshots.busy)
            disk.capacity_bytes = disk.used_bytes + 1000
            before = snapshots.index
            await cluster.fill(25 if due else 1)
            if not due:
                snapshots._ended_s = -1e9
                await take(cluster)
            await until(lambda: snapshots.index > before)  # noqa: B023


async def test_a_snapshot_that_fits_nowhere_gives_back_what_it_took_and_rests_like_one_that_was_taken(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RETRY_S", 0.0)

    async with Snapshotting(voters=1, config=SELDOM) as cluster:
        await cluster.fill(10, BIG)
        disk, machine = cluster.disks[ONE], cluster.holders[ONE]
        disk.capacity_bytes = disk.used_bytes + 300_000  # some of it is written
        await take(cluster)
        assert (machine.captured, snapshots_of(cluster).index) == (1, 0)
        assert (await disk.space()).free_bytes == 300_000
        await take(cluster)
        assert machine.captured == 1


async def test_where_the_next_segment_would_not_fit_snapshots_for_the_sake_of_space_are_not_a_minute_apart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RETRY_S", 0.0)

    async with Snapshotting(voters=1, config=SELDOM) as cluster:
        await cluster.fill(5, BIG)
        machine, disk, snapshots = cluster.holders[ONE], cluster.disks[ONE], snapshots_of(cluster)
        disk.capacity_bytes = disk.used_bytes + 2 * CONFIG.segment_bytes

        async def look() -> int:
            """How many were taken by now."""
            await until(lambda: not snapshots.busy)
            applied = await cluster.fill(1)
            if await snapshots.look_for_space():
                snapshots.consider(applied)
            await until(lambda: not snapshots.busy)
            return machine.captured

        assert [await look(), await look()] == [1, 1]
        disk.capacity_bytes = disk.used_bytes
        async with asyncio.timeout(WAIT_S):
            while await look() == 1:
                pass


async def test_a_log_that_is_short_does_not_wait_until_the_next_snapshot_for_the_sake_of_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RETRY_S", 0.0)

    async with Snapshotting(voters=1, config=SELDOM) as cluster:
        await cluster.fill(5, BIG)
        machine, disk, driver = cluster.holders[ONE], cluster.disks[ONE], cluster.drivers[ONE]
        await take(cluster)
        await cluster.fill(1)
        await take(cluster)
        assert machine.captured == 1  # enough for a minute
        disk.capacity_bytes = disk.used_bytes
        async with asyncio.timeout(WAIT_S):
            while not driver.short_of_space:
                await cluster.fill(1, BIG)
        await cluster.fill(1)
        await until(lambda: machine.captured > 1)


@pytest.mark.slow
async def test_a_follower_with_a_full_disk_takes_a_snapshot_in() -> None:
    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        disk, leader = cluster.disks[late], await cluster.elected()
        cluster.swallows = lambda to, message: isinstance(message, Install)
        await cluster.start(late)
        size, room = len(cluster.disks[leader.me].content(files.PATH)), len(disk.content(files.NEW_PATH))
        disk.capacity_bytes = disk.used_bytes + size - room // 2
        cluster.swallows = lambda to, message: False
        await until(lambda: cluster.holders[late].restored)


@pytest.mark.slow
async def test_a_snapshot_that_a_follower_has_no_room_for_does_not_cost_what_is_held_for_its_own(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RETRY_S", 0.0)

    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        disk, leader = cluster.disks[late], await cluster.elected()
        cluster.swallows = lambda to, message: isinstance(message, Install)
        await cluster.start(late)
        size, room = len(cluster.disks[leader.me].content(files.PATH)), len(disk.content(files.NEW_PATH))
        disk.capacity_bytes = disk.used_bytes + max(0, size - room) // 2
        assert room + (await disk.space()).free_bytes < size
        refused = asyncio.Event()
        take_piece = Snapshots._take_piece

        async def taken(snapshots: Snapshots, order: Any) -> None:
            try:
                await take_piece(snapshots, order)
            except DiskFailed:
                refused.set()
                raise

        monkeypatch.setattr(Snapshots, "_take_piece", taken)
        cluster.swallows = lambda to, message: False
        for _ in range(3):
            async with asyncio.timeout(WAIT_S):
                await refused.wait()
            refused.clear()
        assert len(disk.content(files.NEW_PATH)) == room


@pytest.mark.slow
async def test_a_part_of_a_snapshot_that_the_disk_refused_to_remove_leaves_room_for_the_next_attempt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RETRY_S", 0.0)
    begin_part, refused = Snapshots._begin_part, False

    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        disk = cluster.disks[late]

        async def begun(snapshots: Snapshots, order: Any) -> None:
            nonlocal refused
            disk.faults.pop("remove", None)
            await begin_part(snapshots, order)
            if not refused:
                refused = True
                disk.capacity_bytes = disk.used_bytes + order.message.size // 2
                disk.faults["remove"] = "Input/output error"
                raise DiskFailed("Input/output error")

        monkeypatch.setattr(Snapshots, "_begin_part", begun)
        await cluster.start(late)
        await until(lambda: cluster.holders[late].restored)


async def test_a_log_that_cannot_be_written_for_want_of_space_is_cut_behind_a_snapshot_and_goes_on() -> None:
    async with Snapshotting(voters=1, config=SELDOM) as cluster:
        await cluster.fill(5, BIG)  # a segment each
        disk, driver = cluster.disks[ONE], cluster.drivers[ONE]
        disk.capacity_bytes = disk.used_bytes
        filling = asyncio.create_task(cluster.fill(WHOLE // SEGMENT_BYTES + 1, BIG))
        await until(lambda: driver.problem is not None)
        snapshots = snapshots_of(cluster)
        cluster.holders[ONE].entries.clear()  # what was deleted
        snapshots._not_before_s, snapshots._ended_s = 0.0, -1e9
        await take(cluster)
        assert snapshots.index > 0
        await until(lambda: driver.problem is None)
        await asyncio.gather(filling, return_exceptions=True)  # the leadership was lost in the middle of it


async def test_what_is_applied_while_the_space_is_looked_at_is_in_the_snapshot_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("idunno.consensus.replica.SPACE_LOOK_S", 0.05)

    async with Snapshotting(voters=1, config=SELDOM) as cluster:
        await cluster.fill(5)
        disk, snapshots = cluster.disks[ONE], snapshots_of(cluster)
        space = disk.space

        async def slow() -> Space:
            await cluster.fill(1)
            return await space()

        disk.capacity_bytes = disk.used_bytes + 2 * CONFIG.segment_bytes  # nearly full: a snapshot is due
        monkeypatch.setattr(disk, "space", slow)
        await until(lambda: snapshots.index and not snapshots.busy)
        monkeypatch.undo()
        assert snapshots.index == cluster.holders[ONE].last_captured
        await cluster.kill(ONE)
        await cluster.start(ONE)
        await cluster.fill(1)
        assert cluster.drivers[ONE].problem is None
