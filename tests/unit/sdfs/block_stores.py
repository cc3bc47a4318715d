# A block store on a disk in memory.
from __future__ import annotations

from idunno.base.ids import BlockId
from idunno.sdfs.core.block_id import block_id
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.store.blocks import WRITE_BYTES, BlockStore
from tests.unit.sdfs.world import CONFIG, MB, ToldDisk, content_of

CONTENT = content_of(WRITE_BYTES + MB)  # two writes


async def opened(disk: ToldDisk, config: SdfsConfig = CONFIG) -> BlockStore:
    store = BlockStore(disk, config)
    await store.open()
    return store


async def keep(
    store: BlockStore, content: bytes = CONTENT, *, named: BlockId | None = None, step: int = 100_000
) -> None:
    writer = await store.begin(named or block_id(content), len(content))
    try:
        for at in range(0, len(content), step):
            await writer.append(content[at : at + step])
        await writer.finish()
    finally:
        await writer.close()
