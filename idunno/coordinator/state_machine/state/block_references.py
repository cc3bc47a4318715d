# How many things refer to each block. The sweep and the repair start from this.
#
# Rule 1: Each reference counts once: by a version (in a file or in the trash), by a model's files,
#         by a job's input. Contents of small files are not blocks, and do not count here.
# Rule 2: The counts follow from the other parts, and are never in a snapshot. `recount` gives the
#         same counts as the log did.
# Rule 3: A command costs a step for each block that it names itself, and nothing else.
# Rule 4: Each reference has an audience, which decides who may read the block (permissions.py).
from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from idunno.base.ids import BlockId
from idunno.coordinator.state_machine.schema.records import Block, ModelRecord
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.tables.in_slices import free

_SIZE_BITS: Final = 24  # a block has at most 2**23 bytes
_SIZE_MASK: Final = (1 << _SIZE_BITS) - 1

type Audience = tuple[str, str]
"""The kind and the name of the object whose owners a reference lets read a block: a user, or a
model."""
EVERYBODY: Final[Audience] = ("", "")


class References:
    def __init__(self) -> None:
        # count << 24 | size: one small integer for each block, because there may be millions
        self._counts: dict[BlockId, int] = {}
        self._freed: dict[BlockId, None] = {}
        self.total_bytes = 0  # each block counts once
        self._by_audience: dict[Audience, dict[BlockId, int]] = {}

    def add(self, blocks: Iterable[Block], audience: Audience) -> None:
        for block in blocks:
            if block.block not in self._counts:
                self.total_bytes += block.size & _SIZE_MASK
            self._counts[block.block] = self._counts.get(block.block, block.size & _SIZE_MASK) + (1 << _SIZE_BITS)
            counts = self._by_audience.setdefault(audience, {})
            counts[block.block] = counts.get(block.block, 0) + 1

    def remove(self, blocks: Iterable[Block], audience: Audience) -> None:
        for block in blocks:
            self._leave(audience, block.block)
            left = self._counts[block.block] - (1 << _SIZE_BITS)
            if left >> _SIZE_BITS:
                self._counts[block.block] = left
            else:
                del self._counts[block.block]
                self.total_bytes -= left
                self._freed[block.block] = None

    def add_version(self, record: ModelRecord) -> None:
        for file in record.files:
            self.add(file.blocks, (MODEL, record.model))

    def remove_version(self, record: ModelRecord) -> None:
        for file in record.files:
            self.remove(file.blocks, (MODEL, record.model))

    def _leave(self, audience: Audience, block: BlockId) -> None:
        counts = self._by_audience[audience]
        counts[block] -= 1
        if not counts[block]:
            del counts[block]
        if not counts:
            del self._by_audience[audience]

    def free(self) -> None:
        """Free the memory in steps, when nothing uses these references any more."""
        for counts in (self._counts, *self._by_audience.values()):
            free(counts)

    def audiences(self, block: BlockId) -> list[Audience]:
        return [audience for audience, counts in self._by_audience.items() if block in counts]

    def freed(self) -> tuple[BlockId, ...]:
        """The blocks that lost their last reference since the last call, in the order in which that
        happened."""
        if not self._freed:
            return ()
        gone = tuple(block for block in self._freed if block not in self._counts)
        self._freed.clear()
        return gone

    def __eq__(self, other: object) -> bool:
        """Whether the same things refer to the same blocks."""
        return isinstance(other, References) and (self._counts, self._by_audience) == (
            other._counts,
            other._by_audience,
        )

    __hash__ = None  # type: ignore[assignment]

    def __contains__(self, block: BlockId) -> bool:
        return block in self._counts

    def __len__(self) -> int:
        return len(self._counts)

    def __iter__(self) -> Iterator[BlockId]:
        """Every block, in the order of the first references. Do not hold the iterator across
        awaits."""
        return iter(self._counts)

    def size(self, block: BlockId) -> int:
        """The block's size in bytes; 0 when nothing refers to it."""
        return self._counts.get(block, 0) & _SIZE_MASK

    def count(self, block: BlockId) -> int:
        return self._counts.get(block, 0) >> _SIZE_BITS
