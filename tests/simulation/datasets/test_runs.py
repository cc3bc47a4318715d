"""What a run reports and leaves behind when one particular thing happens to it."""

from __future__ import annotations

import asyncio

import pytest

from idunno.base.errors import Unavailable
from idunno.coordinator.refounding import Founding, refound
from idunno.features.locations.api import REMOVE_LOCATION, RemoveLocation
from idunno.jobs.datasets.manifest import SUCCESS
from tests.simulation.datasets.trials import tell
from tests.simulation.dumps import begin_from
from tests.support.state_machine import machine_from, snapshot_of

TABLES = {f"t{number:02d}": 1 for number in range(16)}


async def half_done(site):
    """Starts a run that still has splits to hand out."""
    for machine in site.world.machines:
        machine.cost.query_s = 0.5
    await site.write(1, **TABLES)
    job = await site.start()
    await site.world.until(lambda: len(site.parts()) >= 5, "some parts")
    return job


def test_a_cancelled_run_resumes_with_the_parts_that_have_no_receipt():
    async def story(site):
        await site.cancel(await half_done(site))
        first, second = await site.ended(site.job), await site.run()
        assert (first.state, second.state) == ("cancelled", "success")
        assert first.done > 0
        assert first.done + second.done == sum(part["rows"] for part in site.manifest())

    tell(story, "folder", "first")


def test_a_run_keeps_its_version_while_the_model_is_redeployed():
    async def story(site):
        job = await half_done(site)
        await site.deploy_next()
        assert len(site.parts()) < len(TABLES)
        assert (await site.ended(job)).state == "success"
        site.check_output()

    tell(story, "s3", "first")


@pytest.mark.parametrize("store", ["s3", "sdfs"])
def test_files_that_change_or_vanish_fail_and_the_others_go_on(store):
    async def story(site):
        job = await half_done(site)
        await site.write(2, t14=0, t15=1)
        assert (await site.ended(job)).state == "failed"
        vanished, changed = (await site.report(job)).failed_files
        assert "t14.jsonl was deleted" in vanished.error
        assert "t15.jsonl has changed" in changed.error
        assert sum(part["state"] == "pending" for part in site.manifest()) == 2
        assert SUCCESS not in site.output()

    tell(story, store, "first")


def test_a_listing_that_fails_or_is_empty_fails_the_run_and_changes_nothing():
    def refuse(step, machine):
        if step.startswith("after list in/"):
            raise Unavailable("the listing broke off")

    async def story(site):
        before = site.output()
        site.steps.hidden = set(site.lake.below(f"{site.root}in/"))
        assert "has no files" in (await site.run()).reason
        site.steps.on_step.append(refuse)
        info = await site.run()
        assert (info.state, info.reason, site.output()) == ("failed", "the listing broke off", before)
        site.steps.on_step.clear()

    tell(story, "s3")


def test_a_run_fails_when_its_location_is_removed():
    async def story(site):
        job = await half_done(site)
        await site.call(REMOVE_LOCATION, RemoveLocation(site.root))
        await asyncio.sleep(8 * site.lake.latency_s)
        before, info = site.output(), await site.ended(job)
        assert (info.state, site.output()) == ("failed", before)
        assert "location" in info.reason
        await site.add_location()

    tell(story, "folder", "first")


@pytest.mark.parametrize("jobs_go_on", [True, False], ids=["recovered", "restored"])
def test_an_unfinished_run_writes_nothing_in_a_new_cluster(jobs_go_on):
    async def story(site):
        world, job = site.world, await half_done(site)
        state = machine_from(snapshot_of(world.leader().node.machine))
        world.kill()
        before, old = site.output(), state.roster.state()
        founding = Founding("6" * 32, old.cluster_key, old.nodes, old.tokens, old.users)
        refound(state, founding, state.now_ms, jobs_go_on=jobs_go_on)
        for machine in world.machines:
            machine.cluster = founding.cluster
            for path in machine.disk.paths("log/"):
                del machine.disk.names[path]
            await begin_from(state, machine, term=1)
        world.start()
        info = await site.ended(job)
        assert (info.state, site.output()) == ("failed" if jobs_go_on else "cancelled", before)
        assert "restore" in info.reason

    tell(story, "s3", "first")
