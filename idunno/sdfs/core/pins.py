# Tracks this node's blocks that an open put may still commit.
#
# Rule 1: a block is pinned for its put before its first byte is taken, or before the node says that
#         it has the block.
# Rule 2: a put that is not open here may be open all the same, because this node's state machine
#         may not have heard of it yet. So a pin is removed only when its put is not open after a
#         barrier (a linearizable read) that began after the pin was taken.
# Rule 3: there are no pins for blocks that were written before this process began. So any block may
#         be needed while a put is open that was open at the first barrier.
from __future__ import annotations

from collections.abc import Callable, Iterable

from idunno.base.ids import BlockId


class Pins:
    """The pins of one node. Their number is bounded by the blocks written for puts that have not
    ended."""

    def __init__(self) -> None:
        # For each put: when it last pinned a block, and its blocks.
        self._puts: dict[str, tuple[int, dict[BlockId, None]]] = {}
        self._count: dict[BlockId, int] = {}  # puts that pin it
        self._serial = 0
        # Puts that were open at the first barrier, and have not ended.
        self._before: list[str] | None = None

    def take(self, block: BlockId, put: str) -> None:
        self._serial += 1
        _, blocks = self._puts.get(put, (0, {}))
        if block not in blocks:
            blocks[block] = None
            self._count[block] = self._count.get(block, 0) + 1
        self._puts[put] = (self._serial, blocks)

    def __contains__(self, block: BlockId) -> bool:
        return block in self._count

    def is_needed(self, block: BlockId, mark: int, is_open: Callable[[str], bool]) -> bool:
        """Whether the block has a pin that `settle` would keep. Call this after the barrier."""
        if block not in self._count:
            return False
        return any(block in blocks and (serial > mark or is_open(put)) for put, (serial, blocks) in self._puts.items())

    def begin(self, open_puts: Iterable[str]) -> None:
        """Note the puts that are open at the first barrier. Calls after later barriers change
        nothing."""
        if self._before is None:
            self._before = list(open_puts)

    def may_lack(self, is_open: Callable[[str], bool]) -> bool:
        """Whether an open put may have written here before this process began. Call this after a
        barrier."""
        if self._before:
            self._before = [put for put in self._before if is_open(put)]
        return self._before != []

    def puts(self) -> list[str]:
        return list(self._puts)

    def mark(self) -> int:
        """The mark for `settle`. Take it before the barrier."""
        return self._serial

    def settle(self, mark: int, is_open: Callable[[str], bool]) -> list[BlockId]:
        """Remove the pins from before `mark` of puts that have ended. Call this after the barrier.

        Returns the blocks that have no pins now.
        """
        free: list[BlockId] = []
        for put, (serial, blocks) in list(self._puts.items()):
            if serial > mark or is_open(put):
                continue
            del self._puts[put]
            for block in blocks:
                self._count[block] -= 1
                if self._count[block] == 0:
                    del self._count[block]
                    free.append(block)
        return free
