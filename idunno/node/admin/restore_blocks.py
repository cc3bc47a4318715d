# Copies the blocks of a backup into the directories of stopped nodes.
#
# Rule 1: the block store writes them, so a block has its name only when it is verified and synced.
# Rule 2: a block that a directory holds is verified there and not fetched, so a second run resumes.
# Rule 3: each block goes to one directory. The running cluster makes the other copies.
from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from idunno.base.disk import Buffer
from idunno.base.errors import Corrupt, DecodeError, Exhausted, NotFound
from idunno.base.ids import BlockId
from idunno.coordinator.state_machine.schema.records import Block
from idunno.node.directory.config import NodeConfig
from idunno.node.system.disk import RealDisk, ThreadOffload
from idunno.sdfs.client.file_client import Progress
from idunno.sdfs.client.many_blocks import move_all
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.store.blocks import BlockStore

THREADS: Final = 8
"""They mostly wait for syncs."""


@dataclass(frozen=True, slots=True)
class BlockSource:
    """Where a backup's blocks are."""

    backup: str  # its URL or path, for messages
    read: Callable[[Block], Awaitable[Buffer]]
    """Raises NotFound, and Corrupt for a wrong size."""
    url_of: Callable[[BlockId], str]
    allow_missing: bool = False
    progress: Progress | None = None


async def fill(
    nodes: Mapping[Path, NodeConfig], sizes: Mapping[BlockId, int], source: BlockSource
) -> dict[BlockId, str]:
    """Returns the blocks that the source could not give, each as "missing" or "corrupt".

    Raises Exhausted, DiskFailed, and what the source raises when it cannot be reached.
    """
    faults: dict[BlockId, str] = {}
    with closing(ThreadOffload(THREADS, "blocks")) as offload:
        stores = [
            (
                directory,
                BlockStore(RealDisk(str(directory), offload), SdfsConfig(floor_bytes=config.disk_reserve_bytes)),
            )
            for directory, config in nodes.items()
        ]
        for _, store in stores:
            await store.open()

        async def move(block: Block) -> None:
            for _, store in stores:
                if await store.verify(block.block):
                    return
            directory, store = stores[int(block.block[:8], 16) % len(stores)]
            try:
                content = await source.read(block)
            except (NotFound, Corrupt) as error:
                faults[block.block] = "missing" if isinstance(error, NotFound) else "corrupt"
                return
            try:
                await _write(store, block, content)
            except DecodeError:
                faults[block.block] = "corrupt"
            except Exhausted as error:
                raise Exhausted(
                    f"{directory} has no room for its share of {sum(sizes.values()):,} bytes and the node's "
                    "reserve: free some space there, then run this again"
                ) from error

        await move_all(sizes, move, source.progress)
    return faults


async def _write(store: BlockStore, block: Block, content: Buffer) -> None:
    writer = await store.begin(block.block, block.size)
    try:
        await writer.append(content)
        await writer.finish()
    finally:
        await writer.close()
