# Decides which trash is purged early, so that new files find room.
#
# Rule 1: trash is purged only when that helps: when it gives room to as many nodes as a full set of
#         copies needs. Until the deleted files add up to that, all of them stay, unless a disk is
#         so full that its computer itself is in danger.
# Rule 2: the oldest entries go first, and of these only the ones that free blocks on a node that is
#         to get room. Small contents free none.
from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from idunno.base.ids import BlockId, NodeId
from idunno.coordinator.state_machine.schema.records import COPIES_WANTED, Block
from idunno.coordinator.state_machine.state.trash import TrashEntry
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.core.placement import Candidate, floor_of

ROOM_BYTES: Final = 16 * 1024 * 1024
"""A node has room when it has so much more than it keeps free: one block, and a little."""
SPARE_BYTES: Final = 256 * 1024 * 1024
"""When room is made, it is so much more. Otherwise the next put would begin it all again."""
REMEMBERED_MAX: Final = 100_000
"""Entries chosen at once, and mentions of blocks that other entries mention too: 20 MB. Further
ones have their turn after these."""


@dataclass(frozen=True, slots=True)
class Disk:
    node: NodeId
    free_bytes: int
    floor_bytes: int

    @property
    def room_bytes(self) -> int:
        """How much the disk can take; below 0 when it lacks room."""
        return self.free_bytes - self.floor_bytes


def lacking(candidates: Iterable[Candidate], config: SdfsConfig) -> list[Disk]:
    """The disks that are to get room: as many as a full set of copies lacks, those that need the
    least."""
    disks = []
    for candidate in candidates:
        if candidate.presence == "present" and candidate.space is not None:
            disk = Disk(candidate.node, candidate.space.free_bytes, floor_of(candidate, candidate.space, config))
            # A disk that fails takes nothing, however much is purged from it. But a full disk
            # fails, too.
            if disk.room_bytes < 0 or not candidate.problem:
                disks.append(disk)
    disks.sort(key=lambda disk: disk.room_bytes, reverse=True)
    return [disk for disk in disks[:COPIES_WANTED] if disk.room_bytes < ROOM_BYTES]


def for_puts(disks: Iterable[Disk]) -> dict[NodeId, int]:
    """Bytes to free on each disk, so that it has room and some to spare."""
    return {disk.node: ROOM_BYTES + SPARE_BYTES - disk.room_bytes for disk in disks}


def for_machines(disks: Iterable[Disk]) -> dict[NodeId, int]:
    """Bytes to free where less than half of the floor is left: logs, snapshots and the system
    itself live on that."""
    missing = {disk.node: disk.floor_bytes // 2 - disk.free_bytes for disk in disks}
    return {node: size for node, size in missing.items() if size > 0}


def blocks_of(entry: TrashEntry) -> Iterator[Block]:
    """The blocks that the entry's versions have on the nodes' disks. Contents of small files lie
    elsewhere, although equal blocks may be there."""
    return (block for record in entry.versions if not record.small for block in record.blocks)


class Choice:
    """Entries of the trash that free `wanted` bytes. Show it their blocks, the oldest entry first,
    until it is `done`.

    `count_of(block)`: how many mentions there are of it; `holders(block)`: the nodes that are known
    to have it.
    """

    def __init__(
        self,
        wanted: Mapping[NodeId, int],
        count_of: Callable[[BlockId], int],
        holders: Callable[[BlockId], list[NodeId]],
    ) -> None:
        self._left, self._count_of, self._holders = dict(wanted), count_of, holders
        # For blocks with several mentions: the entries that mention each.
        self._shared: dict[BlockId, list[TrashEntry]] = {}
        self._mentions = 0  # in these
        self.entries: dict[int, TrashEntry] = {}
        self.blocks = 0
        """The blocks that nothing mentions without these entries."""

    @property
    def done(self) -> bool:
        return all(left <= 0 for left in self._left.values())

    @property
    def enough(self) -> bool:
        """Whether all nodes have room, even with little to spare."""
        return all(left <= SPARE_BYTES for left in self._left.values())

    def look_at(self, entry: TrashEntry, block: Block) -> None:
        entries, count = [entry], self._count_of(block.block)
        if count > 1 and self._mentions < REMEMBERED_MAX:
            self._mentions += 1
            entries = self._shared.setdefault(block.block, [])
            entries.append(entry)
        if len(entries) != count:
            return  # something else needs it
        helped = [node for node in self._holders(block.block) if self._left.get(node, 0) > 0]
        for node in helped:
            self._left[node] -= block.size
        if helped and len(self.entries) < REMEMBERED_MAX:
            self.entries.update((each.entry, each) for each in entries)
            self.blocks += 1
