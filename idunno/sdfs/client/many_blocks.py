# Moves many blocks that belong to no single file, as a backup and a restore do.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Final

from idunno.base.ids import BlockId
from idunno.coordinator.state_machine.schema.records import Block
from idunno.sdfs.client.file_client import Progress

LARGE_BYTES: Final = 1024 * 1024
LARGE_AT_ONCE: Final = 6
"""48 MiB, and as much again in copies."""
SMALL_AT_ONCE: Final = 32
"""Their cost is a bucket's latency. This is half of the reads that a node accepts."""


async def move_all(
    sizes: Mapping[BlockId, int], move: Callable[[Block], Awaitable[None]], progress: Progress | None
) -> None:
    """Call `move` for each block, several at once. The first error cancels the others, and is
    raised."""
    done, total = 0, sum(sizes.values())

    async def work(blocks: Iterator[Block]) -> None:
        nonlocal done
        for block in blocks:
            await move(block)
            done += block.size
            if progress is not None:
                progress(done, total)

    for large, at_once in ((False, SMALL_AT_ONCE), (True, LARGE_AT_ONCE)):
        blocks = (Block(block, size) for block, size in sizes.items() if (size >= LARGE_BYTES) == large)
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(at_once):
                    group.create_task(work(blocks))
        except BaseExceptionGroup as errors:
            raise errors.exceptions[0] from None
