# The file store's settings, each with its unit and reason.
from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from idunno.base.disk import Space
from idunno.base.errors import InvalidArgument

FILE_BLOCKS_MAX: Final = 4_096
"""Blocks of one version, 32 GiB: its list, with the holders of each block, still fits one message
header (1 MiB)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SdfsConfig:
    floor_percent: int = 5
    """Blocks are refused below this share of free space: the log, the models and the system need
    room too."""
    floor_bytes: int = 2_000_000_000
    """... and below this. On a small disk the percentage alone would be too little for one model's
    files."""
    writes_max: int = 8
    """Blocks from clients that one node receives at once. Each holds at most the stream's credit
    and two batches of 1 MiB."""
    writes_waiting_max: int = 16
    """Clients' blocks that wait for one of those places. One more is refused at once."""
    forwards_max: int = 32
    """Blocks taken from other nodes at once. More are refused, never queued: two nodes that wait
    for each other would stand still."""
    reads_max: int = 64
    """Blocks that nodes and clients may ask one node for at once. Most of these requests wait. One
    more is refused."""
    sends_max: int = 16
    """Blocks sent to clients at once: four clients with four each, which is as fast as more. A
    client that takes nothing may cost 3.7 MB: 1.5 MiB in its connection and, where the block comes
    from another node, the stream's credit."""
    stall_s: float = 3.0
    """How long the last node of a chain may take nothing before it counts as failed. A node with k
    more nodes after it gets k times as long, so that the stalled one is blamed and not those before
    it. This and the next three leave out the time in a slow connection's queue."""
    response_s: float = 10.0
    """How long the last node of a chain may take to sync a block: 8 MiB on a slow SD card take 2 s.
    Times k as above."""
    idle_s: float = 30.0
    """How long the other side of a block may neither send nor take anything before it loses its
    place here."""
    block_s: float = 120.0
    """How long a client's block may take here in all, without the waits for the next node. A client
    that sends a byte now and then must not keep a place that others wait for."""
    report_s: float = 10.0
    """How often a node tells the leader its free space when nothing else changes."""
    put_silent_max_ms: int = 3_600_000
    """The leader aborts an open put of which it heard nothing for so long. Its client gives a sign
    every 10 min, so it must be gone."""
    put_open_max_ms: int = 86_400_000
    """The leader also aborts every put that is open for so long: until it ends, nodes that have
    started since free nothing."""

    repair_link_percent: int = 30
    """How much of its time a node spends on taking the copies that repair orders, so that users
    keep the rest."""
    repair_copies_max: int = 64
    """Copies in progress in the whole cluster."""
    repair_copies_per_node: int = 2
    """... and at one node, which takes one copy and already has the order for the next."""
    repair_early_bytes: int = 256_000_000
    """So many bytes of blocks that still have 3 copies are copied at once, so that the loss of a
    small node is repaired within seconds."""
    repair_wait_ms: int = 60_000
    """The rest waits so long, so that a reboot does not cause a storm of copies."""
    repair_again_ms: int = 10_000
    """A node that did not take a copy is asked again after this."""
    stopped_wait_ms: int = 600_000
    """A node that announced `stopped` is expected back for so long: its computer is being serviced,
    and still has its copies."""
    settle_ms: int = 2_000
    """Repair leaves the blocks of a new version alone for so long, because nodes gather their
    reports for 0.2 s, and may be busy."""
    report_wait_ms: int = 30_000
    """A new leader waits so long for a present node that does not report. After that it makes
    copies without that node, but never removes any."""
    trims_max: int = 4
    trim_wait_ms: int = 15_000
    """How long a block must have had too many copies before one is removed, so that a node that
    comes and goes moves nothing."""
    sweep_s: float = 30.0
    """Between looks for blocks that nothing refers to; the first follows a second after something
    was freed."""
    scrub_bytes_per_s: int = 10_000_000
    """How fast a node reads its own blocks to find corruption: a hundredth of what a disk can do.
    0: never."""
    scrub_period_s: float = 86_400.0
    """All blocks are read at most once in this time."""
    probe_s: float = 30.0
    """A disk that failed is tried again this often."""
    trash_ms: int = 86_400_000
    """How long deleted and expired versions can be restored."""
    retain_s: float = 60.0
    """Between looks for versions that have expired, and for trash to be purged."""

    def __post_init__(self) -> None:
        if not 0 <= self.floor_percent < 100:
            raise InvalidArgument(f"floor_percent={self.floor_percent}: it must be 0 to 99")
        if not 1 <= self.repair_link_percent <= 100:
            raise InvalidArgument(f"repair_link_percent={self.repair_link_percent}: it must be 1 to 100")

    def floor(self, space: Space) -> int:
        """Free bytes below which a node with that disk takes no block."""
        return max(self.percent_of(space), self.floor_bytes)

    def percent_of(self, space: Space) -> int:
        """What is kept free on any disk, whatever a node's settings say."""
        return space.total_bytes * self.floor_percent // 100
