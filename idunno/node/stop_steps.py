# Stops the parts of a node in bounded time.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

log = logging.getLogger("idunno.node")

STEP_S: Final = 2.5
"""The longest that one step of a stop may take. The slow steps (hand-over, announcement) have their
own limits of about 1 s."""
STOP_S: Final = 9.0
"""The longest that a stop may take, apart from waiting for clients: the manual promises 10 s."""


class StopSteps:
    """The steps by which what was started is stopped, the last one first."""

    def __init__(self) -> None:
        self.late = False
        """Whether a step took too long, so that a thread may still wait for a disk."""
        self._steps: list[tuple[str, Callable[[], Awaitable[None]]]] = []
        self._end_s = 0.0

    def add(self, what: str, stop: Callable[[], Awaitable[None]]) -> None:
        self._steps.append((what, stop))

    def begin(self) -> None:
        """From now on there are STOP_S for everything."""
        self._end_s = asyncio.get_running_loop().time() + STOP_S

    async def take_all(self) -> None:
        while self._steps:
            what, stop = self._steps.pop()
            await self.take(what, stop())

    async def wait(self, what: str, work: Awaitable[None], allowed_s: float, seconds: float = STEP_S) -> None:
        """Run a step that waits for clients or apps. Its first `allowed_s` are not in STOP_S."""
        clock = asyncio.get_running_loop().time
        began_s = clock()
        self._end_s += allowed_s
        await self.take(what, work, allowed_s + seconds)
        self._end_s -= max(0.0, allowed_s - (clock() - began_s))

    async def take(self, what: str, work: Awaitable[None], seconds: float = STEP_S) -> None:
        """Run one step. If it fails or is slow, the other steps still run."""
        left_s = self._end_s - asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(min(seconds, max(0.05, left_s))):
                await work
        except TimeoutError:
            self.late = True
            log.warning("step of stop took too long", extra={"step": what, "seconds": seconds})
        except Exception:
            log.exception("step of stop failed", extra={"step": what})
