"""Which of an app's loops count as work."""

import asyncio
from pathlib import Path

from idunno.base.tasks import end
from idunno.runner.web.app_threads import PERMANENT_S, AppThreads


async def poll(jobs):
    while True:
        if jobs:
            await jobs.pop(0)
        await asyncio.sleep(60)


async def test_a_loop_that_a_request_has_begun_is_work_also_between_its_rounds():
    threads = AppThreads(str(Path(__file__).parent), asyncio.get_running_loop())
    task = asyncio.create_task(poll([]))
    await asyncio.sleep(0)
    assert [threads.has_work(now_s) for now_s in (0, PERMANENT_S - 1, PERMANENT_S)] == [True, True, False]
    await end(task)
