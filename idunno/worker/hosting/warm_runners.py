# Starts the processes for models, one of them ahead of need.
from __future__ import annotations

import asyncio
import logging
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.worker.hosting.process import Network, Runner, RunnerFactory

log = logging.getLogger("idunno.worker")

REPLACE_DELAY_S: Final = 1.0
"""The delay before a taken process is replaced: starting one costs half a second of a core, which
the model's first requests need."""


class WarmRunners:
    """Starts processes for models. With `keep_one`, one always waits with its runtime imported."""

    def __init__(self, spawn: RunnerFactory, *, keep_one: bool) -> None:
        self._spawn, self._keep_one = spawn, keep_one
        self._spare: asyncio.Task[Runner] | None = None
        self._needed = asyncio.Event()

    def warm(self, after_s: float = 0.0) -> None:
        if self._keep_one and self._spare is None:
            self._needed = asyncio.Event()
            self._spare = asyncio.create_task(self._start_soon(self._needed, after_s), name="warm runner")

    async def take(self, environment: str = "", network: Network | None = None, *, listens: bool = False) -> Runner:
        """A process without a model; the caller closes it. Raises ModelFailed when none can be
        started."""
        if (
            environment or network or listens
        ):  # the process that waits has imported the node's own numpy, and is sandboxed
            return await self._spawn(environment, network, listens=listens)
        warm, self._spare = self._spare, None
        self._needed.set()
        try:
            if warm is not None:
                runner = await warm
                if runner.alive:
                    return runner
                await runner.close()
            return await self._start()
        finally:
            self.warm(REPLACE_DELAY_S)

    async def close(self) -> None:
        warm, self._spare, self._keep_one = self._spare, None, False
        if warm is not None:
            warm.cancel()
            await asyncio.wait([warm])
            if not warm.cancelled() and warm.exception() is None:
                await warm.result().close()

    async def _start_soon(self, needed: asyncio.Event, after_s: float) -> Runner:
        """Start a process when it is needed, or after `after_s`."""
        try:
            async with asyncio.timeout(after_s):
                await needed.wait()
        except TimeoutError:
            log.debug("starting a spare model process")
        return await self._start()

    async def _start(self) -> Runner:
        try:
            return await self._spawn()
        except ModelFailed as error:
            log.error("model process did not start", extra={"error": str(error)})
            raise
