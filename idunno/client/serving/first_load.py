"""Waits until a process of a model has loaded."""

from __future__ import annotations

import asyncio

from idunno.base.errors import DeadlineExceeded
from idunno.client.connection.base import POLL_PAUSE_S, Base, Deadline
from idunno.scheduler.api.calls import ByModel
from idunno.scheduler.api.setup import TRY_LOAD


async def until_loaded(client: Base, model: str, deadline: Deadline) -> None:
    """For a version that is deployed already, but whose settings or files may have changed. Raises
    ModelFailed, DeadlineExceeded."""
    while waits_for := (await client._call(TRY_LOAD, ByModel(model))).waits_for:
        if deadline.remaining_s <= 0:
            raise DeadlineExceeded(f"{model} is started, but not loaded after {deadline.total_s:g} s: {waits_for}")
        await asyncio.sleep(POLL_PAUSE_S)
