# Reports what workers install while the user waits for a deploy.
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.client.connection.base import REQUEST_S, Base, Deadline
from idunno.features.model_logs.client import newest_line
from idunno.scheduler.api.calls import GET_MODEL, GetModel, ModelInfo
from idunno.scheduler.api.setup import SETUP, AskSetup

POLL_S: Final = 0.5
QUIET_S: Final = 10.0
"""After this long without a new step, the user is told which workers the deploy waits for."""
STALL_S: Final = 300.0
"""After this long, the wait counts as a stall. A large image or package takes minutes."""
NAMED_MAX: Final = 5


@contextlib.asynccontextmanager
async def reporting_setup(
    client: Base,
    info: ModelInfo,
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
    model, version, told = info.model, info.version, set(known)
    now_s = asyncio.get_running_loop().time

    def tell(line: str) -> None:
        if line and line not in told:
            told.add(line)
            report(line)

    async def follow() -> None:
        quiet_since_s = stepped_s = now_s()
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
                        tell(f"{node}: {step}")
                        quiet_since_s = stepped_s = now_s()
                        line = await newest_line(client, model, version, node) if shows_log else ""
                        if line and line not in told:
                            told.add(line)
                            report(f"{node}| {line}")
                if now_s() - quiet_since_s >= QUIET_S:
                    quiet_since_s = now_s()
                    is_stalled = now_s() - stepped_s >= STALL_S
                    for line in await _awaited(client, info, setup.steps):  # a faster one may have told its step
                        tell(_as_stall(line, model) if is_stalled else line)

    following = asyncio.create_task(follow())
    try:
        yield
    finally:
        following.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await following


def _as_stall(line: str, model: str) -> str:
    return f"no new step for {STALL_S / 60:g} minutes: {line}; `idunno logs --model {model}` may show why"


async def _awaited(client: Base, seen: ModelInfo, steps: Mapping[str, str]) -> list[str]:
    """Lines that name the workers which have yet to set the version up, with their steps."""
    if steps:
        return [f"{node}: {step}" for node, step in list(steps.items())[:NAMED_MAX]]
    info = await client.session.call(GET_MODEL, GetModel(seen.model, seen=seen), timeout_s=REQUEST_S)
    names = [worker.node for worker in info.workers if worker.state == "assigned"]
    return [f"waiting for {', '.join(names[:NAMED_MAX])} to set up version {info.version}"] if names else []
