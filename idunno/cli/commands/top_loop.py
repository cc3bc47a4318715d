# Polls the cluster for `idunno top`, and reads key presses.
#
# Rule 1: a failed request is reported on the screen, and the rest is still shown. So `top` keeps
#         running through elections, and while the cluster is down.
# Rule 2: the terminal is as it was when the command ends, however it ends, and during Ctrl-Z.
from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import termios
import tty
from collections.abc import Awaitable, Iterator
from typing import Final

import msgspec
from rich.console import Console
from rich.live import Live

from idunno.base.errors import IdunnoError, PermissionDenied
from idunno.cli.common.top_screen import ModelRequests, Screen, screen
from idunno.client.api import Cluster
from idunno.features.dashboard.api import WATCH, Watch
from idunno.scheduler.api.calls import JobInfo
from idunno.wire.calls import receive_all

POLL_S: Final = 2.0
QUIT_KEYS: Final = b"qQ\x04"


async def poll(cluster: Cluster) -> Screen:
    problems: list[str] = []

    async def attempt[T](request: Awaitable[T]) -> T | None:
        try:
            async with asyncio.timeout(POLL_S):
                return await request
        except TimeoutError:
            problems.append(f"no response within {POLL_S:g} s; see `idunno doctor`")
        except IdunnoError as error:
            problems.append(str(error))
        return None

    status, members = await asyncio.gather(attempt(cluster.status()), attempt(cluster.members()))
    if status is None or status.scheduler is None:  # only a scheduler knows the rest
        return Screen(status, members or [], problems=problems[:1])
    workers, rates, models, jobs = await asyncio.gather(
        attempt(cluster.assignments()), attempt(cluster.rates()), attempt(cluster.models()), attempt(_jobs(cluster))
    )
    requests = await attempt(_requests(cluster)) if models else None
    rows = rates.models if rates is not None else []
    return Screen(status, members or [], workers or [], models or [], rows, jobs or [], problems[:1], requests or [])


async def _requests(cluster: Cluster) -> list[ModelRequests]:
    """Latency and errors from the dashboard's snapshot, which all viewers of a node share."""
    async with cluster.session.open(WATCH, Watch(), timeout_s=POLL_S) as stream:
        content = await receive_all(stream)
    return msgspec.convert(msgspec.json.decode(content)["models"], list[ModelRequests])


async def _jobs(cluster: Cluster) -> list[JobInfo]:
    """All that the user may see."""
    try:
        return await cluster.jobs(all=True)
    except PermissionDenied:
        return await cluster.jobs()


async def watch(cluster: Cluster, every_s: float) -> None:
    """Show the cluster until the user presses q."""
    console, loop = Console(), asyncio.get_running_loop()

    async def draw() -> None:
        while True:
            live.update(screen(await poll(cluster), console.height), refresh=True)
            await asyncio.sleep(every_s)

    def pressed() -> None:
        try:
            keys = os.read(sys.stdin.fileno(), 64)
        except OSError:  # the terminal has closed
            keys = b""
        if not keys or any(key in QUIT_KEYS for key in keys):
            drawing.cancel()

    def suspend() -> None:
        terminal.close()
        os.kill(os.getpid(), signal.SIGSTOP)
        take_terminal()

    def take_terminal() -> None:
        terminal.enter_context(_single_keys())
        terminal.enter_context(live)

    live = Live(console=console, screen=True, auto_refresh=False)
    with contextlib.ExitStack() as terminal:
        take_terminal()
        drawing = asyncio.create_task(draw())
        loop.add_signal_handler(signal.SIGTSTP, suspend)
        loop.add_reader(sys.stdin.fileno(), pressed)
        try:
            await asyncio.wait([drawing])
        finally:
            loop.remove_signal_handler(signal.SIGTSTP)
            loop.remove_reader(sys.stdin.fileno())
            drawing.cancel()
    if not drawing.cancelled():
        drawing.result()


@contextlib.contextmanager
def _single_keys() -> Iterator[None]:
    before = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield
    finally:
        with contextlib.suppress(termios.error):  # the terminal has closed
            termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)
