"""Splits of several models share a slot."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from idunno.scheduler.core.common.messages import Share
from idunno.worker.core.split_shares import PATIENCE_S, HeldSplit
from idunno.worker.tasks.slots import Slots

pytestmark = pytest.mark.virtual_time


class Worker:
    """Each model has one process."""

    def __init__(self, slots=1, **shares):
        self.slots, self.rows, self.tasks = Slots(slots), Counter(), []
        self.processes = {model: asyncio.Lock() for model in "ab"}
        self.slots.shares.on_response(shares)

    def start(self, model, row_s, rows=10**9):
        self.tasks.append(asyncio.create_task(self._score(HeldSplit(model, row_s), rows)))

    async def _score(self, split, rows):
        model, shares = split.model, self.slots.shares
        async with self.slots.acquire((model, 1), is_plan=False, split=split) as ticket:
            with self.slots.lending(ticket):
                await self.processes[model].acquire()
            while count := min(rows, round(shares.turn_s(split) / split.row_s)):
                await asyncio.sleep(count * split.row_s)
                rows -= count
                self.rows[model] += count
                shares.on_turn(model, count, asyncio.get_running_loop().time())
                await self.slots.queue_again(ticket)
            self.processes[model].release()

    async def rows_after(self, seconds):
        await asyncio.sleep(seconds)
        for task in self.tasks:
            task.cancel()
        await asyncio.wait(self.tasks)
        return self.rows


@pytest.mark.parametrize("weight", [1, 3])
async def test_rows_follow_the_weights(weight):
    worker = Worker(a=Share(0, weight))
    worker.start("a", 0.01)
    worker.start("b", 0.05)
    rows = await worker.rows_after(30)
    assert rows["a"] == pytest.approx(weight * rows["b"], rel=0.05)


@pytest.mark.parametrize(("row_s", "waits_s"), [(0.01, PATIENCE_S), (0.0001, 0)])
async def test_split_ends_although_the_other_model_never_catches_up(row_s, waits_s):
    worker = Worker(a=Share(10**6, 1))
    worker.start("b", 0.05)
    worker.start("a", row_s, rows=round(2 / row_s))
    assert (await worker.rows_after(waits_s + 4))["a"] == round(2 / row_s)


async def test_split_without_a_process_leaves_its_slot_to_others():
    worker = Worker(slots=2)
    for model in "aab":
        worker.start(model, 0.01)
    rows = await worker.rows_after(10)
    assert min(rows["a"], rows["b"]) > 900


async def test_ordinary_task_waits_for_one_turn_and_cancelled_splits_free_the_slot():
    worker = Worker()
    worker.start("a", 0.01)
    worker.start("b", 0.01)
    await asyncio.sleep(3)
    async with asyncio.timeout(0.3), worker.slots.acquire(("c", 1), is_plan=False):
        await worker.rows_after(0)
    async with asyncio.timeout(0.01), worker.slots.acquire(("a", 1), is_plan=False):
        assert not worker.slots.shares.splits
