"""Ends the tasks and hosts of a worker that stops. All processes stop at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from idunno.base.tasks import end
from idunno.worker.hosting.host import ModelHost
from idunno.worker.processes.reasons import NODE_STOP

STOP_S: Final = 0.5
"""The time that a cancelled task has to stop between two chunks."""


async def cancel_tasks(tasks: Sequence[asyncio.Task[None]]) -> None:
    await end(*tasks, timeout_s=STOP_S)
    await end(*(task for task in tasks if not task.done()))  # again: this kills their processes


async def close_host(host: ModelHost, tasks: Sequence[asyncio.Task[None]] = ()) -> None:
    """Its `tasks` are cancelled only after its processes have ended, so that none is killed."""

    async def end_work() -> None:
        await host.processes.end(host.processes.loaded, NODE_STOP)
        await cancel_tasks(tasks)

    await host.close(NODE_STOP, end_work())
