"""Spare processes: when they start, and a cancelled load that takes one."""

import asyncio

import pytest

from idunno.base.tasks import end
from idunno.worker.core.idle_models import PLAIN
from idunno.worker.core.process_spec import PLAIN_PROCESS
from idunno.worker.processes.warm_runners import WarmRunners
from tests.unit.worker.support import Processes


@pytest.mark.parametrize("turns", range(6))
async def test_a_load_that_is_cancelled_at_any_moment_leaves_no_process(turns):
    processes = Processes()
    runners = WarmRunners(processes, is_on=True)

    async def load():
        runner = await runners.take(PLAIN_PROCESS)
        await runner.close()

    await load()  # the next spare starts when it is taken
    loading = asyncio.create_task(load())
    for _ in range(turns):
        await asyncio.sleep(0)
    await end(loading)
    await runners.close()
    assert processes.closed == processes.spawned


async def test_on_a_busy_machine_a_spare_starts_only_when_it_is_taken_or_an_unloaded_model_needs_it():
    processes = Processes()
    runners = WarmRunners(processes, is_on=True, wait_for_idle=asyncio.Event.wait)
    await runners.keep(set())
    await asyncio.sleep(60)
    assert processes.spawned == 0
    await (await runners.take(PLAIN_PROCESS)).close()
    await asyncio.sleep(60)
    assert processes.spawned == 1
    await runners.keep({PLAIN})
    await asyncio.sleep(1)
    assert processes.spawned == 2
    await runners.close()
