# What a restart has to apply again, and what that costs.
from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from idunno.base.ids import NodeId
from idunno.consensus.storage.log import Log
from tests.unit.consensus.drivers import CONFIG, WAIT_S, Snapshotting, until

NAME = NodeId("n1")
SELDOM = replace(CONFIG, snapshot_entries=1_000)


async def test_a_replay_reads_each_entry_once_however_short_its_slices_are(monkeypatch: pytest.MonkeyPatch) -> None:
    async with Snapshotting(voters=1, config=replace(SELDOM, apply_slice_ms=0)) as cluster:
        last = await cluster.fill(30)
        await cluster.kill(NAME)
        read, asked = Log.read, list[int]()

        async def counted(log: Log, first: int, last: int) -> list[bytes]:
            payloads = await read(log, first, last)
            asked.extend(range(first, first + len(payloads)))
            return payloads

        monkeypatch.setattr(Log, "read", counted)
        await cluster.start(NAME)
        await until(lambda: cluster.holders[NAME].last > last)
        assert len(asked) == len(set(asked)) >= 30


async def test_entries_that_are_slow_to_apply_make_a_snapshot_due_sooner() -> None:
    async with Snapshotting(voters=1, config=SELDOM) as cluster:
        driver, cluster.holders[NAME].entry_cpu_s = cluster.drivers[NAME], 0.125
        await cluster.fill(4)
        assert cluster.holders[NAME].captured == 0
        await cluster.fill(4)
        await until(lambda: driver.snapshot_index > 0 and not driver.busy_with_snapshot)
        await cluster.fill(3)
        assert cluster.holders[NAME].captured == 1


@pytest.mark.parametrize(("entries", "restored"), [(3, 0), (12, 1)])
@pytest.mark.sampled
async def test_a_stop_takes_a_snapshot_unless_there_is_hardly_anything_to_apply(entries: int, restored: int) -> None:
    async with Snapshotting(voters=1, config=SELDOM) as cluster:
        last = await cluster.fill(entries)
        await cluster.drivers[NAME].snapshot_before_stop(WAIT_S)
        await cluster.kill(NAME)
        await cluster.start(NAME)
        assert (cluster.holders[NAME].restored, cluster.drivers[NAME].snapshot_index) == (restored, restored * last)


@pytest.mark.slow
async def test_a_stop_does_not_wait_for_a_snapshot_beyond_its_deadline_and_loses_nothing() -> None:
    async with Snapshotting(voters=1, config=SELDOM) as cluster:
        await cluster.fill(12)
        before = cluster.holders[NAME]
        before.secured.clear()
        async with asyncio.timeout(WAIT_S):
            await cluster.drivers[NAME].snapshot_before_stop(0.02)
            await cluster.drivers[NAME].stop(transfer=False)
        await cluster.start(NAME)
        await until(lambda: cluster.holders[NAME].entries == before.entries)
        assert (before.captured, cluster.holders[NAME].restored) == (1, 0)
