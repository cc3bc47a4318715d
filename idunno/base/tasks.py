# Background tasks, threads and child processes that are kept, ended, and whose failure is never
# overlooked.
from __future__ import annotations

import asyncio
import contextvars
import logging
import os
import sys
import threading
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Awaitable, Callable, Collection, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final, ParamSpec, TypeVar

from idunno.base.errors import Cancelled

log = logging.getLogger("idunno.node")

EARLY_S: Final = 0.002
"""How early a timer may fire: uvloop rounds to milliseconds."""

RUN_MODULE: Final = (sys.executable, "-P", "-m")
"""Begins the command that runs a module. -P: nothing is imported from the current directory."""

P = ParamSpec("P")
T = TypeVar("T")
_stop: Final = contextvars.ContextVar[threading.Event]("stop")
Failed = Callable[[str, BaseException], None]
"""Gets the name of a task, and the error that ended it."""


def log_failure(name: str, error: BaseException) -> None:
    log.critical("background task failed", extra={"task": name}, exc_info=error)


class Tasks:
    """The background tasks of one part of a node. `failed` is called for each that raises."""

    def __init__(self, failed: Failed = log_failure) -> None:
        self._failed = failed
        # Not a set, because they are cancelled in the order in which they began.
        self._running: dict[asyncio.Task[None], None] = {}

    def begin(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        task = asyncio.create_task(work, name=name)
        self._running[task] = None
        task.add_done_callback(self._ended)
        return task

    def cancel(self) -> None:
        for task in self._running:
            task.cancel()

    async def ended(self) -> None:
        """Wait until none is left."""
        while self._running:  # a task that ends may have begun another
            await asyncio.wait(self._running)

    async def end(self) -> None:
        """Cancel all, and wait until they have ended."""
        while self._running:
            self.cancel()
            await asyncio.wait(self._running)

    def _ended(self, task: asyncio.Task[None]) -> None:
        del self._running[task]
        if not task.cancelled() and (error := task.exception()) is not None:
            self._failed(task.get_name(), error)


def begin(work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
    """Start a task that the caller stops or awaits itself. An error that ends it is logged."""
    return Tasks().begin(work, name)


async def end(*tasks: asyncio.Task[Any] | None, timeout_s: float | None = None) -> None:
    """Cancel the tasks, and wait until they have ended, or for `timeout_s`."""
    if started := [task for task in tasks if task is not None]:
        for task in started:
            task.cancel()
        await asyncio.wait(started, timeout=timeout_s)


async def abandon(*tasks: asyncio.Future[Any]) -> None:
    """Cancel the tasks, and wait until they have ended. Their results and errors are not wanted."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def outcome_of(shared: asyncio.Future[T]) -> T:
    """Wait for work that goes on if the caller is cancelled. Unlike `asyncio.shield`, this logs no
    error that comes after that, so it is for work whose errors are expected."""
    if not shared.done():
        shared.add_done_callback(_retrieve)
        await asyncio.wait([shared])
    return shared.result()


def _retrieve(done: asyncio.Future[Any]) -> None:
    if not done.cancelled():
        done.exception()


async def for_each(items: Collection[T], work: Callable[[T], Awaitable[None]], at_once: int) -> None:
    """Raises the first error, when all other work has ended."""
    remaining = iter(items)

    async def worker() -> None:
        for item in remaining:
            await work(item)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(min(at_once, len(items))):
                group.create_task(worker())
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


async def is_set_within(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait for the event. False: the time ran out first. None waits without a limit."""
    try:
        async with asyncio.timeout(timeout_s):
            await event.wait()
    except TimeoutError:
        return False
    return True


def until_beat_s(period_s: float) -> float:
    """The time until the loop's clock next shows a multiple of `period_s`.

    Waking up costs an idle process more than most of its periodic checks do. Checks that wait for
    this long share their wake-ups.
    """
    return period_s + EARLY_S - (asyncio.get_running_loop().time() + EARLY_S) % period_s


async def in_thread(work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run `work` in a thread, and wait until it ends, even if the caller is cancelled meanwhile.

    The cancellation is raised after that. This is for work on an open file. A thread cannot be
    stopped. A caller that went on without it would close the file while the thread still uses it.
    The next file that the program opens would get the same descriptor number, and with it the
    bytes. So long work calls `stop_if_cancelled` between its steps.
    """
    context, stop = contextvars.Context(), threading.Event()
    context.run(_stop.set, stop)
    # This is not a task: at the end of the program all tasks are cancelled, and it would look done.
    working = asyncio.get_running_loop().run_in_executor(None, context.run, partial(work, *args, **kwargs))
    cancelled: asyncio.CancelledError | None = None
    while not working.done():
        try:
            await asyncio.wait([working])
        except asyncio.CancelledError as error:
            cancelled = error
            stop.set()
    if cancelled is not None:
        working.exception()  # marks an error as seen, because no caller is left to handle it
        raise cancelled
    return working.result()


def stop_if_cancelled() -> None:
    """Raises Cancelled in the work of an `in_thread` whose caller was cancelled."""
    if (stop := _stop.get(None)) is not None and stop.is_set():
        raise Cancelled("the work was cancelled")


async def start_process(*command: str | os.PathLike[str], **options: Any) -> Process:
    """Start a child with pipes for its input and output, in a session of its own, so that Ctrl-C
    reaches only its parent. `options` are asyncio's, and override that. Raises OSError."""
    defaults: dict[str, Any] = {"stdin": PIPE, "stdout": PIPE, "stderr": DEVNULL, "start_new_session": True}
    return await asyncio.create_subprocess_exec(*command, **defaults | options)


def kill_process(process: Process) -> None:
    """Kill the child, unless it has ended."""
    if process.returncode is None:
        with suppress(ProcessLookupError):  # it ended just now
            process.kill()
