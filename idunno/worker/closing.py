"""Ends the tasks and hosts of a worker that stops. All processes stop at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from idunno.base.tasks import end
from idunno.worker.hosting.host import ModelHost

STOP_S: Final = 0.5
"""The time that a cancelled task has to stop between two chunks."""


async def cancel_tasks(tasks: Sequence[asyncio.Task[None]]) -> None:
    await end(*tasks, timeout_s=STOP_S)
    await end(*(task for task in tasks if not task.done()))  # again: this kills their processes


async def close_host(host: ModelHost, tasks: Sequence[asyncio.Task[None]] = ()) -> None:
    """Its `tasks` are cancelled only after its processes have ended, so that none is killed."""

    async def end_work() -> None:
        runners = dict.fromkeys([*host.processes.signatures, *host.processes.idle])
        await asyncio.gather(*(runner.close() for runner in runners))
        await cancel_tasks(tasks)

    await host.close(end_work())
