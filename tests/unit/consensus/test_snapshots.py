# Snapshots with whole drivers: taken, sent, installed, interrupted.
from __future__ import annotations

import asyncio
import random
from dataclasses import replace

import pytest

from idunno.base.errors import Corrupt
from idunno.base.ids import NodeId
from idunno.consensus.core.messages import Install, InstallResponse, RaftMessage
from idunno.consensus.storage import snapshot_file as files
from tests.unit.consensus.drivers import BIG, CONFIG, WAIT_S, Snapshotting, until


@pytest.mark.slow
async def test_a_snapshot_is_taken_the_log_is_cut_and_a_restart_goes_on_from_both() -> None:
    async with Snapshotting() as cluster:
        await cluster.fill(100)
        await until(lambda: all(d._replica.core.terms.base > 20 for d in cluster.drivers.values()))
        before = cluster.holders[NodeId("n1")].entries
        for name in list(cluster.drivers):
            await cluster.kill(name)
        for name in cluster.disks:
            await cluster.start(name)
            assert cluster.holders[name].restored == 1
        await cluster.fill(1)
        for name in cluster.drivers:
            await cluster.same(name)
        assert cluster.holders[NodeId("n1")].entries[: len(before)] == before


@pytest.mark.slow
async def test_who_was_away_while_the_log_was_cut_is_sent_a_snapshot_in_pieces_and_goes_on() -> None:
    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        sent: list[Install] = []

        def watch(to: NodeId, message: RaftMessage) -> bool:
            if isinstance(message, Install):
                sent.append(message)
            return False

        cluster.swallows = watch
        await cluster.start(late)
        await until(lambda: cluster.holders[late].restored)
        await cluster.same(late)
        assert len(sent) >= 4  # how much is in it depends on when it was taken
        assert max(len(message.data) for message in sent) <= 256 * 1024
        await cluster.fill(5)
        await cluster.same(late)


@pytest.mark.slow
async def test_who_is_sent_a_snapshot_over_a_slow_link_knows_so_between_its_pieces() -> None:
    """Else it would tell the cluster that it is there, and each write would wait for it."""

    async with Snapshotting() as cluster:
        late, pieces = await cluster.left_behind(), 1

        def one_at_a_time(to: NodeId, message: RaftMessage) -> bool:
            nonlocal pieces
            pieces -= isinstance(message, Install)
            return isinstance(message, Install) and pieces < 0

        cluster.swallows = one_at_a_time
        await cluster.start(late)
        driver = cluster.drivers[late]
        before = driver.received
        await until(lambda: driver.received != before and not driver.busy_with_snapshot)
        assert not cluster.holders[late].restored


@pytest.mark.slow
async def test_who_was_away_for_so_long_that_the_snapshot_begun_for_it_is_too_old_is_sent_the_next_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RESEND_S", 0.02)

    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        leader, begun = await cluster.sending()
        await cluster.fill(200)
        await until(lambda: leader._replica.core.terms.base > begun)  # what was begun ends before the log
        await cluster.start(late)
        await cluster.same(late)


@pytest.mark.slow
async def test_lost_pieces_and_lost_answers_are_sent_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RESEND_S", 0.02)

    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        rng = random.Random(1)
        cluster.swallows = lambda to, m: isinstance(m, Install | InstallResponse) and rng.random() < 0.3
        await cluster.start(late)
        await until(lambda: cluster.holders[late].restored)
        await cluster.same(late)


@pytest.mark.slow
async def test_a_follower_that_is_killed_at_any_moment_of_an_installation_gets_there_in_the_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RESEND_S", 0.02)

    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        for turns in (1, 5, 20, 40, 60, 80, 100, 120, 150, 200):
            await cluster.start(late)
            for _ in range(turns):
                await asyncio.sleep(0)
            await cluster.kill(late)
        await cluster.start(late)
        await cluster.same(late)


@pytest.mark.slow
async def test_a_snapshot_counts_only_when_what_it_refers_to_is_there(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RESEND_S", 0.05)

    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        await cluster.start(late)
        cluster.holders[late].unreachable = 3
        await until(lambda: cluster.holders[late].unreachable < 3)
        assert not cluster.holders[late].restored
        assert files.PATH not in cluster.disks[late].paths() or cluster.drivers[late].snapshot_index < 30
        await until(lambda: cluster.holders[late].restored)
        assert cluster.holders[late].unreachable == 0
        await cluster.same(late)


@pytest.mark.slow
async def test_who_cannot_complete_a_snapshot_keeps_its_leader_from_letting_go_for_a_while_only(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RESEND_S", 0.02)
    monkeypatch.setattr("idunno.consensus.snapshots.COMPLETE_S", 0.3)
    monkeypatch.setattr("idunno.consensus.snapshots.INCOMPLETE_RETRY_S", 0.5)

    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        leader = await cluster.elected()
        machine = cluster.holders[leader.me]
        await cluster.start(late)
        cluster.holders[late].unreachable = 1_000_000
        snapshots = leader._replica.snapshots
        assert snapshots is not None
        await until(lambda: cluster.holders[late].unreachable < 1_000_000)
        await until(lambda: late not in snapshots._silent)
        settled = len(machine.settlements)
        await until(lambda: late in snapshots._silent)
        async with asyncio.timeout(WAIT_S):
            while len(machine.settlements) == settled:
                await cluster.fill(5)
        cluster.holders[late].unreachable = 0
        await cluster.same(late)


@pytest.mark.slow
async def test_who_waits_with_a_snapshot_for_one_of_its_own_says_that_it_is_there(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RESEND_S", 0.02)

    async with Snapshotting() as cluster:
        late, at_it = await cluster.left_behind(), 0

        def heard(to: NodeId, message: RaftMessage) -> bool:
            nonlocal at_it
            at_it += isinstance(message, InstallResponse) and not message.done and message.offset > 0
            return False

        await cluster.start(late)
        snapshots = cluster.drivers[late]._snapshots
        assert snapshots is not None
        async with snapshots._lock:
            await until(lambda: snapshots._part is not None and snapshots._part.have > 0 and not snapshots._inbox)
            cluster.swallows = heard
            await until(lambda: at_it > 20)
            assert not cluster.holders[late].restored
        await cluster.same(late)


async def test_the_log_is_not_cut_before_what_it_brought_is_secured() -> None:
    async with Snapshotting(voters=1) as cluster:
        machine = cluster.holders[NodeId("n1")]
        machine.secured.clear()
        await cluster.fill(80)
        await until(lambda: machine.captured)
        driver = cluster.drivers[NodeId("n1")]
        assert (driver.snapshot_index, driver._replica.core.terms.base) == (0, 0)
        machine.secured.set()
        await until(lambda: driver.snapshot_index > 0)
        await cluster.fill(60)
        await until(lambda: driver._replica.core.terms.base > 0)


@pytest.mark.slow
async def test_a_snapshot_is_offered_all_entries_since_the_last_one_while_the_log_has_them() -> None:
    async with Snapshotting(voters=1) as cluster:
        await cluster.fill(130, BIG)
        machine = cluster.holders[NodeId("n1")]
        await until(lambda: len(machine.offered) >= 3)
        assert cluster.drivers[NodeId("n1")]._replica.core.terms.base > 0
        offered = dict.fromkeys(
            payload for payloads in machine.offered for payload in payloads if len(payload) > len(BIG)
        )
        brought = [payload for _, payload in machine.entries if len(payload) > len(BIG)]
        assert list(offered) == brought[: len(offered)]
        assert len(offered) >= 50


@pytest.mark.slow
async def test_what_a_snapshot_does_not_refer_to_is_let_go_of_when_it_counts_and_nobody_wants_an_older_one() -> None:
    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        leader = await cluster.elected()
        machine = cluster.holders[leader.me]
        await until(lambda: machine.settlements)
        # One takes a snapshot in and answers, but never has all of it: the leader takes more
        # itself.
        cluster.swallows = lambda to, message: (
            isinstance(message, Install) and message.offset + len(message.data) == message.size
        )
        await cluster.start(late)
        await until(lambda: leader.busy_with_snapshot)
        before, index = len(machine.settlements), leader.snapshot_index
        await cluster.fill(100)
        await until(lambda: leader.snapshot_index > index)
        assert len(machine.settlements) == before
        cluster.swallows = lambda to, message: False
        await cluster.same(late)
        await until(lambda: not leader.busy_with_snapshot)
        await cluster.fill(60)
        await until(lambda: machine.settlements[before:] and machine.settlements[-1] == leader.snapshot_index)


async def test_a_snapshot_that_does_not_count_lets_nothing_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RETRY_S", 0.02)

    async with Snapshotting(voters=1) as cluster:
        name = NodeId("n1")
        cluster.disks[name].faults["rename"] = "No space left on device"
        await cluster.fill(60)
        await until(lambda: cluster.holders[name].captured and not cluster.drivers[name].busy_with_snapshot)
        assert cluster.drivers[name].snapshot_index == 0
        assert cluster.holders[name].settlements == []


async def test_a_damaged_snapshot_on_disk_is_named_at_start() -> None:
    async with Snapshotting(voters=1) as cluster:
        name = NodeId("n1")
        await cluster.fill(60)
        await until(lambda: cluster.drivers[name].snapshot_index > 0)
        await cluster.kill(name)
        cluster.disks[name].flip(files.PATH, 100)
        with pytest.raises(Corrupt, match=files.PATH):
            await cluster.start(name)
        cluster.drivers.clear()


async def test_a_full_disk_takes_no_snapshot_and_tries_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.consensus.snapshots.RETRY_S", 0.02)

    async with Snapshotting(voters=1) as cluster:
        disk = cluster.disks[NodeId("n1")]
        disk.faults["rename"] = "No space left on device"
        await cluster.fill(60)
        driver = cluster.drivers[NodeId("n1")]
        await until(lambda: cluster.holders[NodeId("n1")].captured and not driver.busy_with_snapshot)
        assert driver.snapshot_index == 0
        assert len(disk.content(files.NEW_PATH)) == CONFIG.segment_bytes  # it is the next one's room again
        disk.faults.clear()
        async with asyncio.timeout(WAIT_S):
            while cluster.drivers[NodeId("n1")].snapshot_index == 0:
                await cluster.fill(1)


@pytest.mark.slow
async def test_a_disk_that_refuses_everything_for_a_moment_ends_no_taking_and_no_taking_in(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The file cannot be written, and then what is there of it and the reserve cannot be removed
    either."""
    monkeypatch.setattr("idunno.consensus.snapshots.RETRY_S", 0.02)
    monkeypatch.setattr("idunno.consensus.snapshots.RESEND_S", 0.02)

    async with Snapshotting(1) as cluster:
        name = NodeId("n1")
        cluster.disks[name].faults.update(rename="Input/output error", remove="Input/output error")
        await cluster.fill(60)
        async with asyncio.timeout(WAIT_S):
            while cluster.holders[name].captured < 2:  # tried again: the first attempt has come to its end
                await cluster.fill(1)
        cluster.disks[name].faults.clear()
        await until(lambda: cluster.drivers[name].problem is None)
        async with asyncio.timeout(WAIT_S):
            while cluster.drivers[name].snapshot_index == 0:
                await cluster.fill(1)

    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        tried = 0

        def refuse(to: NodeId, message: RaftMessage) -> bool:
            nonlocal tried
            if to == late and isinstance(message, Install) and not tried:
                cluster.disks[late].faults.update(rename="Input/output error", remove="Input/output error")
            tried += isinstance(message, Install)
            return False

        cluster.swallows = refuse
        await cluster.start(late)
        await until(lambda: tried > 20)
        cluster.disks[late].faults.clear()
        await until(lambda: cluster.holders[late].restored)
        await cluster.same(late)


async def test_the_log_does_not_grow_from_snapshot_to_snapshot_when_bytes_make_them_due() -> None:
    config = replace(CONFIG, snapshot_entries=1_000_000, snapshot_bytes=400_000, snapshot_rest=0)  # when, not how fast

    async with Snapshotting(voters=1, config=config) as cluster:
        await cluster.fill(1)
        driver, machine, sizes = cluster.drivers[NodeId("n1")], cluster.holders[NodeId("n1")], list[int]()
        for _ in range(12):
            await cluster.fill(8, BIG)
            sizes.append(driver._replica.log.size_bytes)
            machine.entries.clear()  # it stays small
        assert machine.captured >= 8  # one each 400 kB of 5.8 MB, but for those that came too late
        assert max(sizes) < 1_300_000, sizes  # one that is due, one that is being taken, the tail


@pytest.mark.parametrize("entries", [4, 1_000_000])
@pytest.mark.sampled
async def test_the_larger_the_last_snapshot_the_later_the_next_one(
    entries: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A machine that only grows is written when it has doubled, or more; also one that was
    restarted."""
    monkeypatch.setattr("idunno.consensus.snapshots.LIGHT_BYTES", 4 * len(BIG))
    log_bytes = 2 * 4 * len(BIG) if entries > 4 else 1_000_000_000
    config = replace(CONFIG, keep_entries=0, snapshot_rest=0, snapshot_entries=entries, snapshot_bytes=log_bytes)

    async with Snapshotting(voters=1, config=config) as cluster:
        name = NodeId("n1")

        async def grow(entries: int) -> int:
            """How many snapshots were taken meanwhile."""
            before = cluster.holders[name].captured
            for _ in range(entries):
                await cluster.fill(1, BIG)
                await until(lambda: not cluster.drivers[name].busy_with_snapshot)
            return cluster.holders[name].captured - before

        assert 3 <= await grow(120) <= 6  # behind 4 or 5, 8 to 10, 16 to 20, ..., not 30 times
        await cluster.kill(name)
        await cluster.start(name)
        await grow(1)
        assert await grow(20) == 0


@pytest.mark.slow
async def test_a_node_that_restarts_again_and_again_takes_snapshots_by_bytes_all_the_same() -> None:
    config = replace(CONFIG, keep_bytes=0, snapshot_rest=0, snapshot_entries=1_000_000, snapshot_bytes=400_000)

    async with Snapshotting(voters=1, config=config) as cluster:
        name, captured = NodeId("n1"), 0
        for _ in range(30):
            await cluster.fill(2, BIG)
            await until(lambda: not cluster.drivers[name].busy_with_snapshot)
            captured += cluster.holders[name].captured
            await cluster.kill(name)
            await cluster.start(name)
        assert captured >= 2


async def test_a_disk_too_full_for_a_new_segment_is_no_reason_to_keep_the_old_ones() -> None:
    async with Snapshotting(voters=1) as cluster:
        name = NodeId("n1")
        await cluster.fill(10, BIG)  # a segment each
        cluster.disks[name].faults["allocate"] = "No space left on device"
        await cluster.fill(15)
        driver = cluster.drivers[name]
        await until(lambda: driver._replica.core.terms.base > 5)


@pytest.mark.slow
async def test_who_was_away_for_long_is_sent_the_newest_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """And does not keep the leader from taking them, nor an old file's space from being freed."""
    monkeypatch.setattr("idunno.consensus.snapshots.RESEND_S", 0.02)

    async with Snapshotting() as cluster:
        late = await cluster.left_behind()
        offered: list[int] = []

        def lost(to: NodeId, message: RaftMessage) -> bool:
            if isinstance(message, Install):
                offered.append(message.index)
            return isinstance(message, Install)

        cluster.swallows = lost
        await cluster.start(late)
        await until(lambda: offered)
        for _ in range(3):
            begun = (await cluster.elected()).snapshot_index
            async with asyncio.timeout(WAIT_S):
                while (await cluster.elected()).snapshot_index <= begun or offered[-1] <= begun:
                    await cluster.fill(5)
        cluster.swallows = lambda to, message: False
        await cluster.same(late)
