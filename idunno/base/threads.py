"""Runs blocking work in a thread, and stops it when its caller is cancelled."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import Callable
from functools import partial
from typing import Final, ParamSpec, TypeVar

from idunno.base.errors import Cancelled

P = ParamSpec("P")
T = TypeVar("T")
_stop: Final = contextvars.ContextVar[threading.Event]("stop")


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
