# How many things refer to each block. The sweep and the repair start from this.
#
# Rule 1: Each reference counts once: by a version (in a file or in the trash), by a model's files,
#         by a job's input. Contents of small files are not blocks, and do not count here.
# Rule 2: The counts follow from the other parts, and are never in a snapshot. `recount` gives the
#         same counts as the log did.
# Rule 3: A command costs a step for each block that it names itself, and nothing else.
# Rule 4: If only files of jobs reference a block, only the clients of these jobs may read it
#         (docs/concepts/roles.md). So the client is noted for each such reference.
# Rule 5: References to private files are noted in the same way, as a PrivateTo.
from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from idunno.base.ids import BlockId
from idunno.coordinator.state_machine.schema.names import is_private
from idunno.coordinator.state_machine.schema.records import Block, ModelFile, ModelRecord
from idunno.coordinator.tables.in_slices import free

_SIZE_BITS: Final = 24  # a block has at most 2**23 bytes
_SIZE_MASK: Final = (1 << _SIZE_BITS) - 1


class PrivateTo(NamedTuple):
    """Who may read a private file's blocks: its uploader, or the owners of a model that has it."""

    user: str = ""
    model: str = ""


type Audience = str | PrivateTo
"""Whom a reference lets read a block. A string names a job's client, and admits readers too."""


class References:
    def __init__(self) -> None:
        # count << 24 | size: one small integer for each block, because there may be millions
        self._counts: dict[BlockId, int] = {}
        self._freed: dict[BlockId, None] = {}
        self.total_bytes = 0  # each block counts once
        # How often files of jobs and private files reference the block.
        self._private: dict[BlockId, dict[Audience, int]] = {}

    def add(self, blocks: Iterable[Block], private_to: Audience | None = None) -> None:
        """Count a reference to these blocks. `private_to`: None if everybody may read them."""
        for block in blocks:
            if block.block not in self._counts:
                self.total_bytes += block.size & _SIZE_MASK
            self._counts[block.block] = self._counts.get(block.block, block.size & _SIZE_MASK) + (1 << _SIZE_BITS)
            if private_to is not None:
                owners = self._private.setdefault(block.block, {})
                owners[private_to] = owners.get(private_to, 0) + 1

    def remove(self, blocks: Iterable[Block], private_to: Audience | None = None) -> None:
        for block in blocks:
            if private_to is not None:
                self._forget_private(block.block, private_to)
            left = self._counts[block.block] - (1 << _SIZE_BITS)
            if left >> _SIZE_BITS:
                self._counts[block.block] = left
            else:
                del self._counts[block.block]
                self.total_bytes -= left
                self._freed[block.block] = None

    def add_version(self, record: ModelRecord) -> None:
        for file in record.files:
            self.add(file.blocks, _audience_of(record, file))

    def remove_version(self, record: ModelRecord) -> None:
        for file in record.files:
            self.remove(file.blocks, _audience_of(record, file))

    def _forget_private(self, block: BlockId, owner: Audience) -> None:
        owners = self._private[block]
        owners[owner] -= 1
        if not owners[owner]:
            del owners[owner]
        if not owners:
            del self._private[block]

    def free(self) -> None:
        """Free the memory in steps, when nothing uses these references any more."""
        free(self._counts)

    def is_readable_by(self, block: BlockId, user: str) -> bool:
        """Whether the user may read the block: it has a public reference, or one of this user."""
        owners = self._private.get(block)
        if owners is None or user in owners:
            return block in self._counts
        return self.count(block) > sum(owners.values())

    def private_references(self, block: BlockId) -> dict[PrivateTo, int]:
        """How often private files reference the block."""
        counts = self._private.get(block, {})
        return {audience: count for audience, count in counts.items() if isinstance(audience, PrivateTo)}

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
        return isinstance(other, References) and (self._counts, self._private) == (other._counts, other._private)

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


def _audience_of(record: ModelRecord, file: ModelFile) -> Audience | None:
    return PrivateTo(model=record.model) if is_private(file.name) else None
