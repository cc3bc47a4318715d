# Reads the segments of small contents again, and fetches bad contents from other nodes.
#
# Rule 1: the bytes are read from the disk, not from the system's memory. If all of a segment is
#         good, nothing else happens.
# Rule 2: the contents of a damaged segment that can be read in any way are rewritten (store.py,
#         `renew`). The rest counts as missing.
# Rule 3: when something was lost since the last pass, also at a start or during a read, the
#         contents that the state machine refers to and that are missing here are fetched from other
#         nodes (fetch.py). Nodes that do not respond are asked again, less and less often. Contents
#         that no node has are not asked for again. No pass waits for any of this.
from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import DiskFailed, IdunnoError, NotFound
from idunno.coordinator.machine_snapshots import Fetch, all_lacking, holders
from idunno.coordinator.ports import Coordination
from idunno.sdfs.small.index import SLICE
from idunno.sdfs.small.segments import HEAD_BYTES, path_of
from idunno.sdfs.small.store import SmallStore
from idunno.sdfs.small.sweep_marks import Marks

log = logging.getLogger("idunno.sdfs")

RETRY_S: Final = 30.0
RETRY_S_MAX: Final = 3_600.0
"""Each try looks through the state machine and asks for everything that is missing: seconds of work
for a million contents."""

Paced = Callable[[int], Awaitable[None]]
"""Called with the number of bytes read. Waits as long as the set rate demands."""


class SmallScrubber:
    def __init__(self, small: SmallStore, coordinator: Coordination, fetch: Fetch) -> None:
        self._small, self._coordinator, self._fetch = small, coordinator, fetch
        self._losses = 0  # the store's count after the last pass
        # Set when something was lost since the last look for missing contents.
        self._lost = asyncio.Event()

    async def scrub(self, paced: Paced) -> int:
        """Do one pass. Returns how many contents were found corrupt or unreadable."""
        small = self._small
        losses = small.losses
        try:
            segments = await small.written()
        except DiskFailed as error:
            log.warning("small contents not scrubbed", extra={"path": "small", "error": str(error)})
            segments = {}
        for segment, size in sorted(segments.items()):
            try:
                await self._check(segment, size, paced)
            except NotFound:
                pass  # it was swept meanwhile, and the contents still in use are in another one
            except IdunnoError as error:
                log.warning("small contents not renewed", extra={"path": path_of(segment), "error": str(error)})
        if small.gaps or small.losses != self._losses:
            small.gaps, self._losses = False, small.losses
            self._lost.set()
        bad = small.losses - losses
        log.info("small contents scrubbed", extra={"bytes": sum(segments.values()), "corrupt": bad})
        return bad

    async def _check(self, segment: int, size: int, paced: Paced) -> None:
        """Raises NotFound, DiskFailed."""
        if await self._is_whole(segment, size, paced):
            return
        with contextlib.suppress(DiskFailed):
            # The disk is full, so nothing more is written to this segment either.
            await self._small.write_no_more_to(segment)
        size = (await self._small.written()).get(segment, 0)
        sound = Marks(segment + 1, HEAD_BYTES)
        if not await self._is_whole(segment, size, paced, sound):
            await self._small.renew(segment, sound)

    async def _is_whole(self, segment: int, size: int, paced: Paced, sound: Marks | None = None) -> bool:
        """Whether the segment has only good records, which are added to `sound` if it is given.

        A segment that cannot even be opened counts as whole, because that says nothing about its
        contents.
        """
        walk = self._small.walk(segment, size)
        async with contextlib.aclosing(walk.chunks()) as chunks:
            async for begin, data, records in chunks:
                if sound is not None:
                    for number, (_, at, length) in enumerate(records, 1):
                        sound.add((segment, begin + at, length))
                        if number % SLICE == 0:
                            await asyncio.sleep(0)
                await paced(len(data))
        return walk.whole or not walk.opened

    async def replace_lost(self) -> None:
        """Fetch lost contents from other nodes. Runs until it is cancelled."""
        while True:
            await self._lost.wait()
            self._lost.clear()
            wait_s = RETRY_S
            while not await self._fetch_lacking():
                await asyncio.sleep(wait_s)
                wait_s = min(2 * wait_s, RETRY_S_MAX)

    async def _fetch_lacking(self) -> bool:
        """Fetch what is missing. Returns whether all nodes that may have it have responded."""
        lacking = await all_lacking(self._coordinator.machine, self._small)
        try:
            if lacking:
                await self._fetch(list(lacking), holders(self._coordinator.machine))
        except IdunnoError as error:
            log.warning("small contents not fetched yet", extra={"count": len(lacking), "error": str(error)})
            return False
        return True
