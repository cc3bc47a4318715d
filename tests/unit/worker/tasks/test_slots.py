"""Who computes next on a worker."""

from __future__ import annotations

import asyncio

from idunno.worker.tasks.slots import Slots


async def compute(slots: Slots, what: str, done: list[str], *, ends: asyncio.Event) -> None:
    async with slots.acquire((what[0], 1), is_plan=what.endswith("plan"), processes=int(what[0] == "g")):
        done.append(what)
        await ends.wait()


async def order(slots: Slots, *whats: str) -> list[str]:
    """In which order these begin, if they come in this one."""
    done: list[str] = []
    ends = asyncio.Event()
    tasks = []
    for what in whats:
        tasks.append(asyncio.create_task(compute(slots, what, done, ends=ends)))
        await asyncio.sleep(0)
    ends.set()
    await asyncio.gather(*tasks)
    return done


async def test_tasks_of_one_model_go_in_the_order_in_which_they_came() -> None:
    assert await order(Slots(1), "a1", "a2", "a3") == ["a1", "a2", "a3"]


async def test_a_single_task_does_not_wait_for_the_stock_of_another_model() -> None:
    assert await order(Slots(1), "a1", "a2", "a3", "b1") == ["a1", "b1", "a2", "a3"]


async def test_one_job_is_planned_beside_the_tasks_and_further_ones_go_first() -> None:
    assert await order(Slots(1), "a1", "a2", "a plan", "c plan", "b1") == ["a1", "a plan", "c plan", "b1", "a2"]


async def test_tasks_that_wait_for_a_single_process_hold_no_slot_and_its_plans_go_first() -> None:
    assert await order(Slots(2), "g1", "g2", "g plan", "b plan", "b1") == ["g1", "b plan", "b1", "g plan", "g2"]


async def test_a_task_that_is_dropped_gives_its_turn_away_whenever_that_happens() -> None:
    slots, done, ends = Slots(1), list[str](), asyncio.Event()
    ends.set()
    async with slots.acquire(("a", 1), is_plan=False):
        second, third, fourth = (
            asyncio.create_task(compute(slots, what, done, ends=ends)) for what in ("a2", "a3", "a4")
        )
        await asyncio.sleep(0)
        third.cancel()
    second.cancel()  # it has its turn now, but has not seen it yet
    assert [type(one) for one in await asyncio.gather(second, third, return_exceptions=True)] == [
        asyncio.CancelledError
    ] * 2
    await fourth
    assert done == ["a4"]
    async with asyncio.timeout(1.0), slots.acquire(("a", 1), is_plan=False):
        pass


async def test_no_slot_is_lost_when_a_task_is_dropped_together_with_the_one_that_waits_for_it() -> None:
    slots, done, ends = Slots(1), list[str](), asyncio.Event()
    dropped = [asyncio.create_task(compute(slots, what, done, ends=ends)) for what in ("a1", "a2")]
    await asyncio.sleep(0)
    dropped[0].cancel()
    newcomer = asyncio.create_task(compute(slots, "b1", done, ends=ends))  # it runs between their ends
    dropped[1].cancel()
    ended = await asyncio.gather(*dropped, return_exceptions=True)
    assert [type(one) for one in ended] == [asyncio.CancelledError] * 2
    assert done == ["a1", "b1"]
    ends.set()
    await newcomer
