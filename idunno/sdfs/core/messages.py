# The file store's calls between nodes, and between a node and the
# leader. api.py has those of clients.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.ids import BlockId, NodeId
from idunno.sdfs.core.api import BlockCopies, Replica
from idunno.wire.calls import Empty, Method, Role

COPY_S: Final = 3_600.0
"""The deadline of a copy that keeps moving. One that stalls ends much sooner."""


class HaveBlock(msgspec.Struct, frozen=True):
    """Ask a node whether it holds the block itself, synced and hashed again.

    With a put, the block is pinned for it. With a term (the leader's, before it trims), the node
    refuses one that is older than it has seen.
    """

    block: BlockId
    put: str
    term: int = 0


class HaveBlockResponse(msgspec.Struct, frozen=True):
    have: bool


class Attest(msgspec.Struct, frozen=True):
    """Ask a node which of these blocks it has stored for that put.

    `still`: the node has told the asking one that it stored them, so it only checks that they are
    still there.
    """

    put: str
    blocks: list[BlockId]
    still: bool = False


class AttestResponse(msgspec.Struct, frozen=True):
    sizes: list[int]
    """The sizes of the first blocks, in order, as many as were looked at. 0: the node does not have
    that block."""


class Place(msgspec.Struct, frozen=True):
    """Ask the leader where the blocks of a put are to go."""

    put: str
    entry: NodeId  # the client's own node, or the one it talks to
    size: int | None = None  # of the whole file, as far as known


class PlaceResponse(msgspec.Struct, frozen=True):
    quorum: int
    replicas: list[Replica]
    spares: list[Replica]
    term: int
    left_out: list[str] = []
    next_step: str = ""  # as in BeginResponse


class Copied(msgspec.Struct, frozen=True):
    """Tell the leader which nodes have synced the blocks of a committed version. This is a hint: if
    it is lost, the inventory says the same."""

    blocks: list[BlockCopies]
    term: int


class Locate(msgspec.Struct, frozen=True):
    blocks: list[BlockId]


class LocateResponse(msgspec.Struct, frozen=True):
    nodes: list[list[NodeId]]  # in the order asked
    recovering: bool  # not every present node has reported to this leader yet


class Inventory(msgspec.Struct, frozen=True):
    """A page of what a node holds, sent to the leader: everything after its election or the node's
    start, then changes."""

    node: NodeId
    term: int
    added: list[BlockId]
    removed: list[BlockId] = []
    first: bool = False  # begins a full report: forget what was known of this node
    last: bool = False  # ends it
    free_bytes: int = 0
    total_bytes: int = 0
    problem: str = ""  # why the node takes no blocks at all now: its disk fails
    # Blocks, and contents of small files, that it found corrupt or unreadable since its start.
    corrupt: int = msgspec.field(default=0, name="rotten")
    floor_bytes: int = 0
    """What the node keeps free. Each node has its own setting."""


class Copy(msgspec.Struct, frozen=True):
    """The leader's order: become a holder of the block, from one of these, in that order."""

    block: BlockId
    size: int
    sources: list[NodeId]
    term: int


class CopyResponse(msgspec.Struct, frozen=True):
    """`made`: it is verified and synced here. `lacking`: sources that do not have the block, or
    have wrong bytes."""

    made: bool
    lacking: list[NodeId] = []
    why: str = ""


class Drop(msgspec.Struct, frozen=True):
    """The leader's order: stop holding the block, because others have it."""

    block: BlockId
    term: int


HAVE_BLOCK: Final = Method("block.have", HaveBlock, HaveBlockResponse, Role.NODE)
ATTEST: Final = Method("block.attest", Attest, AttestResponse, Role.NODE)
PLACE: Final = Method("sdfs.place", Place, PlaceResponse, Role.NODE)
COPIED: Final = Method("sdfs.copied", Copied, Empty, Role.NODE)
LOCATE: Final = Method("sdfs.locate", Locate, LocateResponse, Role.NODE)
INVENTORY: Final = Method("sdfs.inventory", Inventory, Empty, Role.NODE)
COPY: Final = Method("sdfs.copy", Copy, CopyResponse, Role.NODE)
DROP: Final = Method("sdfs.drop", Drop, Empty, Role.NODE)
