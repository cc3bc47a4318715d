# Reads this node's blocks again, slowly, so that corruption is found before
# the last good copy is needed.
#
# Rule 1: blocks are read at a set rate, and each at most once in a period, whatever the store's
#         size. A pass that was asked for (`begin`) keeps the rate and does not wait for the period.
#         Small contents (small/scrub.py) are few bytes, so they come first.
# Rule 2: the block store deals with bad blocks (they go to quarantine, and are no longer held). The
#         report and the repair follow from that. Blocks in quarantine are read again, too.
# Rule 3: a pass goes through the blocks in the store's order and begins at a random place, so that
#         a node that restarts every day reaches all its blocks in the end.
from __future__ import annotations

import asyncio
import logging
import random
from typing import Final

from idunno.base import tasks
from idunno.base.errors import DiskFailed, NotFound
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.small.scrub import SmallScrubber
from idunno.sdfs.store.blocks import BlockStore

log = logging.getLogger("idunno.sdfs")

FIRST_S: Final = 60.0
"""After the start: the node has more urgent things to do."""
SLEEP_MIN_S: Final = 0.05
"""Shorter pauses are added up, so that thousands of small blocks do not need thousands of
timers."""


class Scrubber:
    def __init__(self, blocks: BlockStore, smalls: SmallScrubber, rng: random.Random, *, config: SdfsConfig) -> None:
        self._blocks, self._smalls, self._rng, self._config = blocks, smalls, rng, config
        self._asked = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self._tasks = [
            tasks.begin(self._run(), "scrub"),
            tasks.begin(self._probe(), "disk-probe"),
            tasks.begin(self._smalls.replace_lost(), "small-fetch"),
        ]

    async def stop(self) -> None:
        for task in self._tasks:
            await tasks.end(task)
        self._tasks = []

    def begin(self) -> None:
        """Begin a pass over all blocks as soon as the one in progress is done."""
        self._asked.set()

    async def _run(self) -> None:
        wait_s = FIRST_S
        while True:
            try:
                async with asyncio.timeout(wait_s):
                    await self._asked.wait()
            except TimeoutError:
                pass
            asked = self._asked.is_set()
            self._asked.clear()
            began_s = asyncio.get_running_loop().time()
            if asked or self._config.scrub_bytes_per_s:
                await self.scrub()
            wait_s = max(1.0, began_s + self._config.scrub_period_s - asyncio.get_running_loop().time())

    async def scrub(self) -> int:
        """Do one pass. Returns how many blocks and small contents were bad."""
        pace = _Pace(self._config.scrub_bytes_per_s or SdfsConfig().scrub_bytes_per_s)
        return await self._smalls.scrub(pace.read) + await self._scrub_blocks(pace)

    async def _scrub_blocks(self, pace: _Pace) -> int:
        held = self._blocks.every()
        first = self._rng.randrange(len(held)) if held else 0
        seen_bytes, bad = 0, 0
        for at in range(len(held)):
            block = held[(first + at) % len(held)]
            if block not in self._blocks:
                continue
            size = self._blocks.size(block)
            try:
                bad += not await self._blocks.verify(block) and block not in self._blocks
            except DiskFailed as error:  # it cannot even be opened
                log.warning("block not scrubbed", extra={"block": block, "error": str(error)})
            seen_bytes += size
            await pace.read(size)
        await self._look_at_quarantine(pace)
        log.info("blocks scrubbed", extra={"blocks": len(held), "bytes": seen_bytes, "corrupt": bad})
        return bad

    async def _look_at_quarantine(self, pace: _Pace) -> None:
        try:
            blocks = await self._blocks.quarantine.blocks()
        except DiskFailed as error:
            log.info("quarantine not read", extra={"error": str(error)})
            return
        for block in blocks:
            try:
                await pace.read(await self._blocks.acquit(block) or BLOCK_BYTES_MAX)
            except (DiskFailed, NotFound) as error:  # not found: swept meanwhile
                log.info("quarantined block not read", extra={"block": block, "error": str(error)})

    async def _probe(self) -> None:
        """Try a disk that failed again now and then."""
        while True:
            await asyncio.sleep(self._config.probe_s)
            if self._blocks.problem:
                await self._blocks.probe()


class _Pace:
    """Keeps an average rate of so many bytes a second from now on."""

    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s
        self._due_s = asyncio.get_running_loop().time()

    async def read(self, size: int) -> None:
        self._due_s += size / self._bytes_per_s
        left_s = self._due_s - asyncio.get_running_loop().time()
        if left_s > SLEEP_MIN_S:
            await asyncio.sleep(left_s)
