"""Jobs of models whose costs differ fivefold get the same rate."""

from __future__ import annotations

import asyncio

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
