"""Two dataset jobs have the same rate in every window of 30 s."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import replace
from typing import NamedTuple

import pytest

from idunno.scheduler.api.calls import ByModel
from idunno.scheduler.api.setup import RESTART
from idunno.scheduler.state.views import Work, job_info
from tests.simulation.datasets.site import Site
from tests.simulation.fakes.models import SLOWER
from tests.simulation.world import World
from tests.support.seeds import cases

STEP_S, WINDOW_STEPS = 0.25, 120
ROW_S, FILES = 0.01, 10


class Case(NamedTuple):
    workers: int = 3
    ratio: int = 5  # of the rows' costs
    batch_size: int = 0
    delay_s: float = 0.0  # of the costly job, or of the cheap one if it is negative
    seconds: int = 40  # that both jobs take together
    slots: int = 1
    noise: float = 0.2


def watch(case: Case) -> dict[str, list[tuple[float, ...]]]:
    """Both jobs' rows over time: those really scored, and those that their progress shows."""
    site = Site(World(f"windows {case}", case.workers + (case.workers > 3)), "s3")
    costs = {"cheap": 1, "costly": case.ratio}
    rows = round(case.seconds * case.workers * case.slots / ROW_S / (1 + case.ratio) / FILES)
    order = sorted(costs, reverse=case.delay_s < 0)

    async def story(world):
        await site.begin()
        for number in range(FILES):
            await site.put(f"in/{number}.jsonl", b"1\n" * rows)
        for model, cost in costs.items():
            await site.deploy(model, b"%b%d" % (SLOWER, cost))
        jobs = []
        for model, pause_s in zip(order, (0, abs(case.delay_s)), strict=True):
            await asyncio.sleep(pause_s)
            jobs.append(await site.start(model, f"{model}/", batch_size=case.batch_size))
        node, seen = world.leader().node, {"scored": [], "done": []}
        while True:
            work = Work(node.machine, node.scheduler.leading().dispatch)
            infos = [job_info(node.machine, node.machine.ledger.job(job), work, 0) for job in jobs]
            seen["done"].append(tuple(info.done for info in infos))
            counts = sum((machine.counts for machine in world.machines), Counter())
            seen["scored"].append(tuple(counts[f"rows of cost {costs[model]}"] for model in order))
            if len(seen["done"]) == WINDOW_STEPS:  # the rates count each row once
                recent = sum(seen["done"][-1]) - sum(seen["done"][-1 - round(10 / STEP_S)])
                assert sum(node.scheduler.job_rates().values()) == pytest.approx(recent / 10, rel=0.1)
            if all(info.finished for info in infos):
                assert seen["done"][-1] == (FILES * rows, FILES * rows)
                return seen
            await asyncio.sleep(STEP_S)

    for machine in site.world.machines:
        machine.cost.query_s, machine.cost.noise = ROW_S, case.noise
        machine.config = replace(machine.config, slots=case.slots)
    return site.world.run(story)


def gaps(samples: list[tuple[float, ...]]) -> list[float]:
    """Of each window from the first rows of the later job to the last rows of the earlier one."""
    both = [rows for rows in samples if min(rows) > 0 and max(rows) < min(samples[-1])]
    windows = [(end[0] - start[0], end[1] - start[1]) for start, end in zip(both, both[WINDOW_STEPS:], strict=False)]
    return [1 - min(rows) / max(rows) for rows in windows]


@pytest.mark.parametrize(
    "case",
    cases(
        [
            Case(batch_size=100),
            Case(workers=1, ratio=20, delay_s=-3),
            Case(workers=2, ratio=2, batch_size=500, delay_s=5, seconds=70),
            Case(batch_size=100, delay_s=-20, seconds=80),
        ],
        [Case(), Case(workers=6, batch_size=100, delay_s=-4), Case(delay_s=2, noise=2), Case(workers=1, batch_size=5)],
    ),
    ids=lambda case: "-".join(map(str, case)),
)
def test_every_window_is_within_20_percent(case):
    for kind, samples in watch(case).items():
        assert max(gaps(samples)) < 0.2, kind


@pytest.mark.parametrize("event", ["restart", "eviction"])
def test_process_that_must_end_does_not_wait_through_pauses(event):
    """A cheap split takes 5 s, or 105 s with its pauses."""
    site = Site(World("leaving", 1), "s3")

    async def story(world):
        await site.begin()
        await site.put("in/0.jsonl", b"1\n" * 5_000)
        for model, cost in {"costly": 20, "cheap": 1}.items():
            await site.deploy(model, b"%b%d" % (SLOWER, cost))
            await site.start(model, f"{model}/", batch_size=500)
        await world.until(lambda: min(machine.counts[f"rows of cost {cost}"] for cost in (1, 20)) > 20, "turns", 200)
        if event == "restart":
            async with asyncio.timeout(20):
                await site.call(RESTART, ByModel("cheap"))
        else:
            cheap = machine.node.agent.loader.memory.models["cheap", 1]
            cheap.draining = True
            await world.until(lambda: not cheap.tasks, "the end of its splits", 20)

    (machine,) = site.world.machines
    machine.cost.query_s = ROW_S
    machine.config = replace(machine.config, slots=1)
    site.world.run(story)
