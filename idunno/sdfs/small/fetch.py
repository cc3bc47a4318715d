# Fetches contents of small files that this node lacks from other nodes.
#
# Rule 1: the asking node checks each content against its name, and keeps it like one that came with
#         the log.
# Rule 2: a stream has at most BATCH contents. They are on the disk before the next batch is asked
#         for.
# Rule 3: a missing content is waited for as long as a node that may have it does not respond. When
#         all nodes have said that they lack it, it is lost: that is logged, and nothing waits.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError, InvalidArgument, Unavailable
from idunno.base.ids import BlockId, NodeId
from idunno.sdfs.core.block_id import block_id, check_block_id
from idunno.sdfs.core.messages import COPY_S
from idunno.sdfs.small.index import SLICE
from idunno.sdfs.small.store import SmallStore
from idunno.wire.calls import Call, Empty, Lane, Method, Peers, Registrar, Role, Stream

log = logging.getLogger("idunno.sdfs")

BATCH: Final = 1_024
"""At most 4 MiB of contents, a quarter of what the store's queue takes; their names fit a frame's
header."""
STALL_S: Final = 30.0
"""For a batch, without the time in a slow connection's queue."""


class ReadSmall(msgspec.Struct, frozen=True):
    """The contents of these small blocks, as far as they are here: one item each, the name in its
    note."""

    blocks: list[BlockId]


READ_SMALL: Final = Method("small.read", ReadSmall, Empty, Role.NODE)


class SmallCopies:
    def __init__(self, me: NodeId, small: SmallStore, peers: Peers, registrar: Registrar) -> None:
        self._me, self._small, self._peers = me, small, peers
        registrar.register(READ_SMALL, self._read)

    async def _read(self, call: Call[ReadSmall]) -> Empty:
        blocks = call.request.blocks
        if len(blocks) > BATCH:
            raise InvalidArgument(f"{len(blocks)} small contents at once are too many, at most {BATCH} are allowed")
        for block in blocks:
            content = await self._small.get(check_block_id(block))
            if content is not None:
                await call.send(content, block.encode())
        return Empty()

    async def fetch(self, blocks: Iterable[BlockId], sources: Sequence[NodeId]) -> None:
        """Get these contents onto this node's disk, synced. Asks `sources` one after another for
        what is still missing.

        Raises Unavailable when some are missing and not every source has responded, DiskFailed.
        """
        missing: dict[BlockId, None] = {}
        for number, block in enumerate(blocks, 1):
            if block not in self._small:
                missing[block] = None
            if number % SLICE == 0:  # a million would take half a second
                await asyncio.sleep(0)
        silent: list[str] = []
        for source in dict.fromkeys(sources):
            if source == self._me or not missing:
                continue
            try:
                await self._fetch_from(source, missing)
            except IdunnoError as error:
                silent.append(f"{source}: {error}")
        await self._small.flush()
        if missing and silent:
            raise Unavailable(
                f"{len(missing)} small contents are missing, and not all nodes responded: {'; '.join(silent)}"
            )
        if missing:
            log.error("small contents are lost", extra={"count": len(missing), "first": next(iter(missing))})

    async def _fetch_from(self, source: NodeId, missing: dict[BlockId, None]) -> None:
        """Removes from `missing` what the source gave."""
        wanted = list(missing)
        for at in range(0, len(wanted), BATCH):
            request = ReadSmall(wanted[at : at + BATCH])
            opening = self._peers.to(source, Lane.BULK).open(READ_SMALL, request, timeout_s=COPY_S)
            try:
                async with opening as stream, stream.stall_timeout(STALL_S):
                    await self._keep_all(stream, missing)
            except TimeoutError:
                raise DeadlineExceeded(f"a batch of small contents stalled for {STALL_S:.0f} s") from None
            await self._small.flush()

    async def _keep_all(self, stream: Stream[Empty], missing: dict[BlockId, None]) -> None:
        while (item := await stream.receive()) is not None:
            content = bytes(item.body)
            block = block_id(content)
            if block in missing:
                await self._small.keep_surely(block, content)
                del missing[block]
        await stream.response()
