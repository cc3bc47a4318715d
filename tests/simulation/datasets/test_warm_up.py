"""Workers start their processes while a run is planned, if they will get its splits."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from idunno.worker.datasets import draft
from idunno.worker.processes.reasons import IDLE
from tests.simulation.datasets.site import Site
from tests.simulation.fakes.models import SimRunner
from tests.simulation.world import World


@pytest.mark.parametrize(
    ("files", "kind", "loaded"), [(6, "first", 4), (1, "first", 2), (6, "dry", 1), (6, "repeated", 0)]
)
def test_workers_that_have_the_model_when_planning_ends(files, kind, loaded):
    site, sample = Site(World("warm-up", 4), "s3"), SimRunner.sample

    async def slow_sample(*args, **options):
        await asyncio.sleep(2)
        return await sample(*args, **options)

    async def story(world):
        await site.begin()
        await site.deploy("model", b"weights")
        for number in range(files):
            await site.put(f"in/{number}.jsonl", b"1\n")
        if kind == "repeated":
            await site.ended(await site.start())
        hosts = [machine.node.agent.host("model", 1) for machine in world.machines]
        await world.until(lambda: all(host.state == "ready" for host in hosts), "the loads", 60)
        for machine, host in zip(world.machines, hosts, strict=True):
            machine.loop.call_soon(host.unload, IDLE)
        await world.until(lambda: all(host.state == "asleep" for host in hosts), "the unloads", 60)
        job, ledger = await site.start(dry_run=kind == "dry"), world.leader().node.machine.ledger
        await world.until(lambda: ledger.job(job).state != "planning", "the plan", 60)
        return [host.state for host in hosts]

    with patch.object(SimRunner, "sample", slow_sample), patch.object(draft, "GUESSED_WORKERS", 2):
        states = site.world.run(story)
    assert states.count("ready") == loaded
    assert kind == "first" or "waking" not in states
