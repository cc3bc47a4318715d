"""Jobs of models whose costs differ fivefold get the same rate."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from idunno.scheduler.state.views import row_counts
from tests.simulation.datasets.site import Site
from tests.simulation.fakes.models import SLOWER
from tests.simulation.world import World
from tests.support.seeds import cases

MODELS = {"cheap": 1, "costly": 5}
FILES, ROWS = 8, 3_000


def rates(ordinary: str, seed: int = 0) -> list[float]:
    """Rows a second, over a minute. The model `ordinary` runs an ordinary job."""
    site = Site(World(f"shares {seed}", 3), "s3")

    def rows_done():
        state = site.world.leader().node.machine
        done = {job.model: row_counts(state, job)[1] for job in state.ledger.unfinished()}
        return [done[model] for model in MODELS]

    async def story(world):
        await site.begin()
        for number in range(FILES):
            await site.put(f"in/{number}.jsonl", b"1\n" * ROWS)
        for model, cost in MODELS.items():
            await site.deploy(model, b"%b%d" % (SLOWER, cost))
        for model in MODELS:
            if model == ordinary:
                site.client.begin(lambda: site.client.run_job(ordinary, FILES * ROWS, 0))
            else:
                await site.start(model, f"{model}/")
        await asyncio.sleep(10)
        before = rows_done()
        await asyncio.sleep(60)
        return [(end - start) / 60 for start, end in zip(before, rows_done(), strict=True)]

    for machine in site.world.machines:
        machine.cost.query_s = 0.002
    return site.world.run(story)


@pytest.mark.parametrize("ordinary", cases(["none", "cheap"], ["costly"]))
def test_rates_are_within_20_percent(ordinary):
    slower, faster = sorted(rates(ordinary))
    assert slower > 0.8 * faster


def short_rates(workers: int, first: str, delay_s: float, batch_size: int, ordinary: str = "") -> list[int]:
    """The rows that two jobs of 2,000 finish while both run. A row takes 10 ms or 50 ms."""
    site = Site(World("short shares", workers + (workers > 4)), "s3")

    async def start(model):
        if model == ordinary:
            site.client.begin(lambda: site.client.run_job(ordinary, 2_000, 0))
        else:
            await site.start(model, f"{model}/", batch_size=batch_size)

    async def story(world):
        await site.begin()
        for number in range(10):
            await site.put(f"in/{number}.jsonl", b"1\n" * 200)
        for model, cost in MODELS.items():
            await site.deploy(model, b"%b%d" % (SLOWER, cost))
        await start(first)
        await asyncio.sleep(delay_s)
        await start(*MODELS.keys() - {first})
        state = world.leader().node.machine

        def running():
            return [job.job for job in state.ledger.unfinished() if job.state == "running"]

        await world.until(lambda: len(running()) == 2, "both jobs", 60)
        before = {job: row_counts(state, state.ledger.job(job))[1] for job in running()}
        await world.until(lambda: len(running()) < 2, "the end of one", 300)
        return [row_counts(state, state.ledger.job(job))[1] - rows for job, rows in before.items()]

    for machine in site.world.machines:
        machine.cost.query_s = 0.01
        machine.config = replace(machine.config, slots=1)
    return site.world.run(story)


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize(
    "case",
    cases(
        [(3, "cheap", 0.5, 100), (6, "cheap", 1.0, 0), (3, "cheap", 2.0, 0, "costly")],
        [(3, "costly", 0.0, 100), (3, "costly", 6.0, 0), (6, "costly", 0.0, 0, "cheap")],
    ),
    ids=str,
)
def test_rates_of_short_jobs_are_within_20_percent(case):
    slower, faster = sorted(short_rates(*case))
    assert slower > 0.8 * faster
