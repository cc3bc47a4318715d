"""Spare processes, when the load that takes one is cancelled."""

import asyncio

import pytest

from idunno.base.tasks import end
from idunno.worker.core.process_spec import PLAIN_PROCESS
from idunno.worker.hosting.warm_runners import WarmRunners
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
