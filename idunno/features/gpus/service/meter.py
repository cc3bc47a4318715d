"""Reads the use of a node's CUDA cards.

Rule 1: A driver can hang, so a child asks it. A child that cannot be killed has no successor.
Rule 2: Nothing is read until someone asks, and all who ask share one reading.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import sys
from collections.abc import Iterable
from typing import Final

import msgspec

from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks, kill_process, start_process
from idunno.base.text import one_line
from idunno.features.gpus.core.readings import Reading
from idunno.features.gpus.service.discovery import DISCOVERY_S, EXIT_S
from idunno.ipc.spawn import child_environment, ending
from idunno.models.hosted.devices import CUDA, Gpu

log = logging.getLogger("idunno.node")

PAUSE_S: Final = 5.0
"""Between two readings. Each takes about 0.1 s of CPU time."""
WAIT_S: Final = 1.0
"""From the start of a reading. A scrape gives the node 2 s."""
VALID_S: Final = 90.0
"""With a slower driver, each scrape gets the reading of the last one, by default a minute ago."""


class CardMeter:
    """The latest readings of a node's CUDA cards, renewed on demand. `stop` it."""

    def __init__(self, gpus: Iterable[Gpu]) -> None:
        self.set_gpus(gpus)
        self._readings: dict[str, Reading] = {}
        self._began_s = self._ended_s = -math.inf
        self._error = ""
        self._tasks = Tasks()
        self._reading: asyncio.Task[None] | None = None
        self._child: asyncio.subprocess.Process | None = None

    def set_gpus(self, gpus: Iterable[Gpu]) -> None:
        self._cards = [gpu.device.id for gpu in gpus if gpu.device.backend == CUDA]

    async def stop(self) -> None:
        await self._tasks.end()

    async def read(self, *, waits: bool) -> dict[str, Reading]:
        """The latest readings, by card. `waits`: briefly, for new ones that are due."""
        loop = asyncio.get_running_loop()
        if self._cards and self._is_idle and loop.time() >= self._ended_s + PAUSE_S:
            self._began_s, self._reading = loop.time(), self._tasks.begin(self._renew(), "reading of the GPUs")
        if waits and self._reading is not None:
            await asyncio.wait([self._reading], timeout=max(0.0, self._began_s + WAIT_S - loop.time()))
        return self._readings if loop.time() < self._ended_s + VALID_S else {}

    @property
    def _is_idle(self) -> bool:
        has_child = self._child is not None and self._child.returncode is None
        return not has_child and (self._reading is None or self._reading.done())

    async def _renew(self) -> None:
        try:
            self._readings, error = await self._ask_child()
        except TimeoutError:
            self._readings, error = {}, f"the driver did not respond within {DISCOVERY_S:g} s: see `dmesg`"
        except OSError as failure:
            self._readings, error = {}, f"no process can be started: {reason(failure)}"
        if error and error != self._error:
            log.warning("use of the GPUs not read", extra={"error": error})
        self._ended_s, self._error = asyncio.get_running_loop().time(), error

    async def _ask_child(self) -> tuple[dict[str, Reading], str]:
        """Also returns why values are missing. Raises OSError and TimeoutError."""
        self._child = child = await start_process(
            *(sys.executable, "-P", "-m", "idunno.features.gpus.runner.readings", *self._cards),
            stdin=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
            env=child_environment(os.environ),
        )
        try:
            output, printed = await asyncio.wait_for(child.communicate(), DISCOVERY_S)
        finally:
            kill_process(child)
            await asyncio.wait_for(child.wait(), EXIT_S)
        last_lines = one_line(printed[-200:].decode(errors="replace"))
        try:
            return msgspec.json.decode(output, type=dict[str, Reading]), last_lines
        except msgspec.DecodeError:
            return {}, f"asking the driver ended with {ending(child.returncode)}. {last_lines}".strip()
