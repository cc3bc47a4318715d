# Which blocks a version may have.
#
# Rule 1: Wrong blocks are refused before anything is changed, and the error has the numbers.
from __future__ import annotations

from typing import Final

from blake3 import blake3

from idunno.base.errors import InvalidArgument
from idunno.base.ids import BlockId
from idunno.coordinator.state_machine.schema.names import is_block_id
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX, SMALL_BYTES_MAX, Block

BLOCKS_MAX: Final = 6_000
"""The limit for the blocks of one version: 46 GiB. A commit then has at most 500 kB, and a log
entry may have 512 KiB."""


def small_block(content: bytes) -> Block:
    """The block of a small content. Raises InvalidArgument when the content is too large for a
    command."""
    size = len(content)
    if size > SMALL_BYTES_MAX:
        raise InvalidArgument(f"{size} bytes are too many for a command: it has at most {SMALL_BYTES_MAX}")
    return Block(BlockId(blake3(content).hexdigest()), size)


def check_blocks(blocks: tuple[Block, ...], size: int) -> None:
    """Raises InvalidArgument unless these can be the blocks of a version of `size` bytes."""
    if len(blocks) > BLOCKS_MAX:
        raise InvalidArgument(
            f"a version has at most {BLOCKS_MAX} blocks of {BLOCK_BYTES_MAX} bytes, not {len(blocks)}"
        )
    for block in blocks:
        if not is_block_id(block.block) or not 1 <= block.size <= BLOCK_BYTES_MAX:
            raise InvalidArgument(
                f"block {block.block[:70]!r} of {block.size} bytes: a block is named by 64 hex digits and has 1 to "
                f"{BLOCK_BYTES_MAX} bytes"
            )
    if sum(block.size for block in blocks) != size:
        raise InvalidArgument(f"the blocks have {sum(b.size for b in blocks)} bytes, but the version has {size}")
