"""Empty items, by which a handler asks its caller to go on waiting."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from idunno.base import tasks
from idunno.base.errors import IdunnoError
from idunno.wire.calls import Call


@contextmanager
def keeping_alive(call: Call[Any], period_s: float, *, only_if: Callable[[], bool] = lambda: True) -> Iterator[None]:
    """Use this only around waits that have timeouts of their own."""

    async def send_now_and_then() -> None:
        with suppress(IdunnoError):  # the call has ended
            while True:
                await asyncio.sleep(period_s)
                if only_if():
                    await call.send()

    sending = tasks.begin(send_now_and_then(), "keepalive")
    try:
        yield
    finally:
        sending.cancel()
