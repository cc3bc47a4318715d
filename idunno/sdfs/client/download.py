# Fetches blocks from the cluster.
#
# Rule 1: nothing is handed on before it is verified: the content must hash to the block's name,
#         whichever node sent it.
# Rule 2: BLOCKS_UNDER_WAY blocks are fetched at once and handed on in order: 32 MiB in memory,
#         whatever the file's size. After a block is handed on, a later one uses its memory: fresh
#         pages for every block cost a tenth of a get.
# Rule 3: a node that sent wrong bytes is not asked again before all others were. A broken read goes
#         on at the offset reached.
# Rule 4: the wait for a block that no node can give ends after PATIENCE_S, not with the caller's
#         time. A node that gives it slowly, or has many readers before this one, can give it. The
#         time in which `sink` worked does not count either: a sink that writes to a pipe may hold
#         up the loop, and then no node can be heard.
from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from idunno.base.buffers import huge
from idunno.base.disk import Buffer
from idunno.base.errors import Corrupt, DeadlineExceeded, Exhausted, IdunnoError, NotFound, Unavailable
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.sdfs.client.retry import BLOCK_S, Asker
from idunno.sdfs.core.api import READ_BLOCK, BlockCopies, ReadBlock
from idunno.sdfs.core.block_id import Offload, block_id
from idunno.wire.attempts import may_pass

Sink = Callable[[int, Buffer], Awaitable[None]]
"""Takes the bytes at an offset. It is called in order, one call at a time. As with
io.RawIOBase.write, the bytes belong to the caller again when it returns, so a sink must copy what
it keeps."""

BLOCKS_IN_FLIGHT: Final = 4
"""One is being written locally, one is being verified, one is arriving, one is being asked for: a
tenth faster than three."""
ENTRY_STALL_S: Final = 20.0
"""How long the entry node may send nothing."""
PATIENCE_S: Final = 30.0
"""A restart of a node and several elections fit into it."""
SOURCES_MAX: Final = 16


async def download(asker: Asker, blocks: Sequence[BlockCopies], sink: Sink, offload: Offload) -> None:
    """Give the blocks' bytes to `sink`, in order. Raises Unavailable, Corrupt, DeadlineExceeded,
    what `sink` raises."""
    in_flight: deque[asyncio.Task[Buffer]] = deque()
    largest = min(BLOCK_BYTES_MAX, max((block.size for block in blocks), default=0))
    # Each is used again after its block was handed on.
    rooms = [_memory(largest) for _ in blocks[:BLOCKS_IN_FLIGHT]]
    offset = 0
    try:
        for number in range(len(blocks) + BLOCKS_IN_FLIGHT):
            if number >= BLOCKS_IN_FLIGHT and in_flight:
                content = await in_flight.popleft()
                await sink(offset, content)
                asker.handed_on_s = asyncio.get_running_loop().time()
                offset += len(content)
            if number < len(blocks):
                block = blocks[number]
                fetching = fetch(asker, block, offload, rooms[number % BLOCKS_IN_FLIGHT])
                in_flight.append(asyncio.create_task(fetching, name=f"block {block.block[:16]}"))
    finally:
        for task in in_flight:
            task.cancel()
        await asyncio.gather(*in_flight, return_exceptions=True)


async def fetch(asker: Asker, block: BlockCopies, offload: Offload, room: memoryview | None = None) -> Buffer:
    """One block, verified, in the first bytes of `room` if that is given.

    Raises Unavailable or Corrupt after PATIENCE_S in which nothing more of it came and no node was
    merely busy. Raises DeadlineExceeded.
    """
    loop = asyncio.get_running_loop()
    if not 0 < block.size <= BLOCK_BYTES_MAX:
        raise Corrupt(
            f"{asker.what}: block {block.block[:16]} should have {block.size} bytes, which is "
            "impossible: use another node"
        )
    reading = _Reading(block, (room if room is not None else _memory(block.size))[: block.size])
    attempt = 0
    while True:
        # Raised here, it does not count as a failed read.
        asker.left_s(f"reading block {block.block[:16]}")
        try:
            await reading.run(asker)
            if await offload(lambda: block_id(reading.content)) == block.block:
                return reading.content
            reading.wrong()
            error: IdunnoError = Corrupt(
                f"{asker.what}: block {block.block[:16]} came with the wrong content, from "
                f"{', '.join(reading.excluded) or 'an unknown node'}"
            )
        except Corrupt as corrupt:  # the node that holds the block has found that itself
            reading.wrong()
            error = corrupt
        except IdunnoError as other:
            # NotFound: the holder has lost the block since. Exhausted: it has too many readers.
            # Both may change at any moment.
            if not (may_pass(other) or isinstance(other, (NotFound, Exhausted))):
                raise
            error = other
            if isinstance(other, Exhausted):
                reading.hope()
        if loop.time() >= max(reading.hopeless_since_s(error), asker.handed_on_s) + PATIENCE_S:
            raise error
        asker.left_s(f"block {block.block[:16]} cannot be read ({error})")
        await asker.pause(attempt)
        attempt += 1


def _memory(size: int) -> memoryview:
    """Memory for a block. A full one gets huge pages, from which a disk writes without a copy: a
    get of 300 MB then took 0.85 of the CPU time. For a small file they cost more than they save."""
    return memoryview(huge(size) if size >= BLOCK_BYTES_MAX else bytearray(max(0, size)))


class _Reading:
    """The part of a block that has arrived, and the nodes that sent it."""

    def __init__(self, block: BlockCopies, content: memoryview) -> None:
        self.content = content
        self.excluded: list[NodeId] = []  # they sent wrong bytes
        self._block = block
        self._at = self._furthest = self._runs = 0
        self._responses = False  # whether the entry node was reached in this run
        self.hope()
        self._sources: dict[NodeId, None] = {}  # of the bytes so far

    async def run(self, asker: Asker) -> None:
        """Read on from where the last run ended."""
        block = self._block
        # The holders that were named at first may be gone. So later attempts let the entry node ask
        # which nodes have the block now.
        relay = block.nodes[:SOURCES_MAX] if self._runs == 0 else []
        self._runs += 1
        request = ReadBlock(block.block, self._at, block.size - self._at, relay, self.excluded)
        timeout_s = min(BLOCK_S, asker.left_s(f"reading block {block.block[:16]}"))
        self._responses = False
        async with asker.caller().open(READ_BLOCK, request, timeout_s=timeout_s) as stream:
            self._responses = True
            while True:
                try:
                    async with stream.stall_timeout(ENTRY_STALL_S):
                        item = await stream.receive()
                except TimeoutError:
                    raise DeadlineExceeded(f"{asker.what}: nothing came for {ENTRY_STALL_S:g} s") from None
                if item is None:
                    break
                if item.note:
                    self._sources[NodeId(item.note.decode("ascii", "replace"))] = None
                end = self._at + len(item.body)
                if end > block.size:
                    raise Corrupt(f"block {block.block[:16]} came with more than its {block.size} bytes")
                self.content[self._at : end] = item.body
                self._at = end
                if end > self._furthest:
                    self._furthest = end
                    self.hope()
                elif not item.body:  # other readers have their turn first, or the source is slow
                    self._hopeful_s = asyncio.get_running_loop().time()
            await stream.response()
        if self._at != block.size:
            raise Corrupt(f"block {block.block[:16]} ended after {self._at} of {block.size} bytes")

    def hope(self) -> None:
        """Begin to wait again: more bytes came than ever before, or the node that has the block was
        busy.

        Bytes that come again after wrong ones do not count as more.
        """
        self._hopeful_s, self._refused_s = asyncio.get_running_loop().time(), math.inf

    def hopeless_since_s(self, error: IdunnoError) -> float:
        """Since when no node could give the block. Time spent in a node's queue does not count as
        time with a source.

        A node that cannot be reached, for example because it restarts, says nothing about the
        block.
        """
        if not self._responses or not isinstance(error, (Unavailable, Corrupt)):
            return self._hopeful_s
        self._refused_s = min(self._refused_s, asyncio.get_running_loop().time())
        return min(self._hopeful_s, self._refused_s)

    def wrong(self) -> None:
        """The bytes are not the block: forget them, and do not ask their senders again before all
        others."""
        fresh = [node for node in self._sources if node not in self.excluded]
        # When those that were left have failed too, all get another chance.
        self.excluded = [*self.excluded, *fresh][-SOURCES_MAX:] if fresh else []
        self._sources.clear()
        self._at = 0
