# Reports what workers install while the user waits for a deploy.
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import REQUEST_S, Base, Deadline
from idunno.features.model_logs.client import newest_line
from idunno.scheduler.api.setup import SETUP, AskSetup

POLL_S: Final = 0.5


@contextlib.asynccontextmanager
async def reporting_setup(
    client: Base,
    model: str,
    version: int,
    deadline: Deadline,
    report: Callable[[str], None],
    warn: Callable[[str], None],
    known: Iterable[str],
    *,
    shows_log: bool,
) -> AsyncIterator[None]:
    """Report each new step once, whichever worker takes it first. Time in which workers install
    does not count against a default deadline. `warn` gets the notices that are not `known`.
    `shows_log`: a step is followed by the newest line that the version has printed."""

    async def follow() -> None:
        told = set(known)
        while True:
            await asyncio.sleep(POLL_S)
            with contextlib.suppress(IdunnoError):  # the deploy's own calls report errors
                setup = await client.session.call(SETUP, AskSetup(model, version), timeout_s=REQUEST_S)
                for notice in setup.notices:
                    if notice not in told:
                        told.add(notice)
                        warn(notice)
                for node, step in setup.steps.items():
                    deadline.renew_default()
                    if step not in told:
                        told.add(step)
                        report(f"{node}: {step}")
                        line = await newest_line(client, model, version, node) if shows_log else ""
                        if line and line not in told:
                            told.add(line)
                            report(f"{node}| {line}")

    following = asyncio.create_task(follow())
    try:
        yield
    finally:
        following.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await following
