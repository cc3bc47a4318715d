# Reports what workers install while the user waits for a deploy.
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import REQUEST_S, Deadline
from idunno.client.connection.session import Session
from idunno.scheduler.api.setup import SETUP, AskSetup

POLL_S: Final = 0.5


@contextlib.asynccontextmanager
async def reporting_setup(
    session: Session, model: str, version: int, deadline: Deadline, report: Callable[[str], None]
) -> AsyncIterator[None]:
    """Report each new step once, whichever worker takes it first. Time in which workers install
    does not count against a default deadline."""

    async def follow() -> None:
        told: set[str] = set()
        while True:
            await asyncio.sleep(POLL_S)
            with contextlib.suppress(IdunnoError):  # the deploy's own calls report errors
                steps = (await session.call(SETUP, AskSetup(model, version), timeout_s=REQUEST_S)).steps
                for node, step in steps.items():
                    deadline.renew_default()
                    if step not in told:
                        told.add(step)
                        report(f"{node}: {step}")

    following = asyncio.create_task(follow())
    try:
        yield
    finally:
        following.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await following
