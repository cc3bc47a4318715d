# Tells what workers install while somebody waits for a deploy.
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import QUESTION_S, Deadline
from idunno.client.connection.session import Session
from idunno.scheduler.api.setup import SETUP, AskSetup

LOOK_S: Final = 0.5


@contextlib.asynccontextmanager
async def setup_told(
    session: Session, model: str, version: int, deadline: Deadline, tell: Callable[[str], None]
) -> AsyncIterator[None]:
    """Tell each new step once, whichever worker takes it first. Time in which workers install does
    not count against a default deadline."""

    async def follow() -> None:
        told: set[str] = set()
        while True:
            await asyncio.sleep(LOOK_S)
            with contextlib.suppress(IdunnoError):  # the deploy's own calls tell of what is wrong
                steps = (await session.call(SETUP, AskSetup(model, version), timeout_s=QUESTION_S)).steps
                for node, step in steps.items():
                    deadline.renew_default()
                    if step not in told:
                        told.add(step)
                        tell(f"{node}: {step}")

    following = asyncio.create_task(follow())
    try:
        yield
    finally:
        following.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await following
