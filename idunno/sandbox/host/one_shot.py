# Runs one of idunno's own steps in a sandbox, because it reads user data: resolving requirements,
# extracting a wheel, or finding the model that a script wrote.
from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

from idunno.base.errors import ModelFailed, NoRoom
from idunno.base.os_errors import reason
from idunno.ipc.last_lines import LastLines
from idunno.ipc.spawn import ending
from idunno.sandbox.host.forks import ForkServer
from idunno.sandbox.host.limits import Limits, SizeLimit
from idunno.sandbox.host.sandboxes import Sandboxes

STEP_S: Final = 3_600.0
"""Enough to download the 3 GB of PyTorch with CUDA at 1 MB/s."""


@asynccontextmanager
async def finished(
    sandboxes: Sandboxes,
    module: str,
    arguments: Sequence[str],
    *,
    failure: str,
    read: Sequence[str],
    limits: Limits | None = None,
    network: bool = False,
    variables: Mapping[str, str] | None = None,
    lines: LastLines | None = None,
    forks: ForkServer | None = None,
) -> AsyncIterator[str]:
    """Run the module's `main` to completion, and yield its output folder. `lines` receives its
    standard error. Raises ModelFailed, whose message begins with `failure`."""
    lines = lines or LastLines()
    try:
        sandbox = await sandboxes.start(
            module, arguments, read=read, network=network, variables=variables, limits=limits, forks=forks
        )
    except OSError as error:
        raise ModelFailed(f"{failure}: no process can be started: {reason(error)}") from error
    try:
        assert sandbox.pipes.stderr is not None
        try:
            async with asyncio.timeout(STEP_S):
                await lines.read(sandbox.pipes.stderr)
                await sandbox.pipes.exited.wait()
        except TimeoutError:
            raise ModelFailed(f"{failure} within {STEP_S:g} s: {lines.last()}") from None
        if status := sandbox.transport.get_returncode():
            how = sandbox.kill_reason or (lines.last(after="ERROR: ") if status > 0 else "") or ending(status)
            raise (NoRoom if isinstance(how, SizeLimit) else ModelFailed)(f"{failure}: {how}")
        yield sandbox.own
    finally:
        await sandbox.close()
