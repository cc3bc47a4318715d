# The public RPCs for files. They are stable: fields may be added, but not removed or changed.
#
# Clients send `file.*` to any node. `block.*` moves content.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.errors import NotFound
from idunno.base.ids import BlockId, NodeId
from idunno.base.structs import AsDataclass
from idunno.wire.calls import Empty, Method, Role


class Replica(msgspec.Struct, frozen=True):
    node: NodeId
    name: str


# -- writing ---------------------------------------------------------------------------------------


class Begin(msgspec.Struct, frozen=True):
    """Open a put. The put's id is the request id: a retry opens it again or finds the version that
    it made."""

    put: str
    name: str
    if_version: int | None = None
    size: int | None = None  # a hint for placement, None when unknown
    system: bool = False  # a task's output, a job's input: below .idunno/
    # Blocks of this put whose commit was refused: which of these holders have them?
    claimed: list[BlockCopies] = []


class BeginResponse(msgspec.Struct, frozen=True):
    quorum: int  # synced copies that a block needs before commit: min(4, present)
    replicas: list[
        Replica
    ]  # in chain order; placement for this put's blocks, the entry node first when it can hold them
    spares: list[Replica]  # nodes that may stand in for one that fails, best first
    term: int
    committed: FileInfo | None = None  # set when this put was committed already
    left_out: list[str] = []  # nodes that cannot take blocks, each with the reason
    proven: list[BlockCopies] = []  # the claimed copies that the nodes confirm
    next_step: str = ""  # what to do about `left_out`, unless that is to free space
    entry: str = ""  # the name of the node that responds


class WriteBlock(msgspec.Struct, frozen=True):
    """Stream one block's bytes (items in order). The receiver stores it if its node is in `chain`
    and passes it on to the rest of the chain while it receives."""

    put: str
    block: BlockId
    size: int
    chain: list[NodeId]
    term: int
    # Set by entry nodes: no node may respond that it has the block already, because the sender must
    # show that it has the bytes.
    whole: bool = False


class Waiting(msgspec.Struct, frozen=True):
    """The note of the empty items by which the receiver of a block tells its sender what it waits
    for."""

    cause: str  # next (the next node of the chain) | slot (other clients' blocks) | sender | disk
    node: NodeId  # the next node, or else the receiver itself

    @property
    def is_for_others(self) -> bool:
        """Whether the receiver watches this wait itself, so that the sender need not."""
        return self.cause in ("next", "slot")


class CopyFailure(msgspec.Struct, frozen=True):
    node: NodeId
    error: str
    # False: the block never reached the node, because one before it in the chain failed.
    reached: bool = True


class WriteBlockResponse(msgspec.Struct, frozen=True):
    stored: list[NodeId]  # synced and verified there
    failed: list[CopyFailure]


class BlockCopies(msgspec.Struct, AsDataclass, frozen=True):
    block: BlockId
    size: int
    nodes: list[NodeId]


class Commit(msgspec.Struct, frozen=True):
    put: str
    name: str
    size: int
    blocks: list[BlockCopies]
    write_quorum: int | None = None
    if_version: int | None = None


class PutSmallFile(msgspec.Struct, frozen=True):
    """The content is the call's body, at most SMALL_BYTES_MAX."""

    put: str
    name: str
    if_version: int | None = None
    write_quorum: int | None = None
    system: bool = False


class PutResponse(msgspec.Struct, AsDataclass, frozen=True):
    name: str
    version: int
    size: int
    blocks: int
    replicas: list[str]  # node names
    degraded: bool
    copies: int
    why: str = ""


class Abort(msgspec.Struct, frozen=True):
    put: str
    reason: str


class Reuse(msgspec.Struct, frozen=True):
    """Make each of these private files from one of the caller's that has the same base name."""

    names: list[str]


class Reused(msgspec.Struct, frozen=True):
    files: list[StoreRow]  # those that exist now; the caller puts the others


# -- reading ---------------------------------------------------------------------------------------


class Stat(msgspec.Struct, frozen=True):
    """Ask for versions: the latest, `version`, the one current at `as_of_ms`, or the `last` k
    (newest first, at most 1,000; these come without blocks and content: ask for each by itself)."""

    name: str
    version: int | None = None
    as_of_ms: int | None = None
    last: int | None = None


class FileInfo(msgspec.Struct, AsDataclass, frozen=True):
    """One version. `content` is set for a small file: its bytes, read from the small-block store
    and verified."""

    name: str
    version: int
    size: int
    created: str  # ISO 8601, UTC
    owner: str
    blocks: list[BlockCopies] = []
    content: bytes | None = None


class StatResponse(msgspec.Struct, frozen=True):
    versions: list[FileInfo]
    # It was the input of a job, and only its size and hashes remain. By these, clients of all
    # releases refuse to overwrite the original with the results.
    is_dropped: bool = False

    def stored(self) -> FileInfo:
        """The first version. Raises NotFound."""
        if self.is_dropped:
            raise NotFound(f"{self.versions[0].name} was dropped when its job ended; `idunno put` keeps a file")
        return self.versions[0]


class ReadBlock(msgspec.Struct, frozen=True):
    """Stream [offset, offset + length) of a block, from the node's own disk or from the nodes in
    `relay`, in that order (if it is empty the node asks the leader). The first item of each source
    has the source's node id as its note."""

    block: BlockId
    offset: int
    length: int
    relay: list[NodeId] = []
    exclude: list[NodeId] = []  # do not read from these: they sent wrong bytes
    local_only: bool = False  # read from the node's own disk or not at all: set by a relaying node


class List(msgspec.Struct, frozen=True):
    prefix: str = ""
    after: str = ""  # names greater than this: for paging
    limit: int = 1000
    system: bool = False
    long: bool = False


class ListRow(msgspec.Struct, AsDataclass, frozen=True, omit_defaults=True):
    name: str
    version: int
    size: int
    created: str
    versions: int = 0  # the rest only in a long listing: how many there are,
    logical: int = 0  # their bytes together,
    stored: int = 0  # and the bytes of one copy of their distinct blocks
    owner: str = ""


class ListResponse(msgspec.Struct, frozen=True):
    files: list[ListRow]
    more: bool


class ByName(msgspec.Struct, frozen=True):
    name: str


class VersionRow(msgspec.Struct, AsDataclass, frozen=True):
    version: int
    size: int
    created: str
    replicas: list[str]
    owner: str = ""


class Versions(msgspec.Struct, frozen=True):
    """Ask for a file's last versions; with `before`, for those before that version."""

    name: str
    before: int | None = None


class VersionsResponse(msgspec.Struct, frozen=True):
    versions: list[VersionRow]  # newest first
    more: bool = False  # there are older ones


class WhereBlock(msgspec.Struct, AsDataclass, frozen=True):
    block: BlockId
    size: int
    nodes: list[str]


class WhereResponse(msgspec.Struct, AsDataclass, frozen=True):
    name: str
    version: int
    copies_wanted: int
    copies_found: int  # copies of the block that has the fewest
    blocks: list[WhereBlock]
    more: bool = False  # only the first 1,000 blocks are listed
    # A new leader has not heard from every node yet: there may be more copies than found.
    recovering: bool = False


class Store(msgspec.Struct, frozen=True):
    node: str = ""  # a node's name or id; "" the one asked
    after: str = ""  # names greater than this: for paging
    limit: int = 1000


class StoreRow(msgspec.Struct, AsDataclass, frozen=True):
    name: str
    version: int
    size: int


class StoreResponse(msgspec.Struct, AsDataclass, frozen=True):
    node: str
    files: list[StoreRow]
    more: bool = False
    next: str = ""  # when there is more: `after` of the next page


class Delete(msgspec.Struct, frozen=True):
    name: str
    request: str


class DeleteResponse(msgspec.Struct, AsDataclass, frozen=True):
    name: str
    versions: int


# -- looking after the store -----------------------------------------------------------------------


class Repair(msgspec.Struct, frozen=True):
    """How far the file store is from four copies of everything."""


class StoreNode(msgspec.Struct, AsDataclass, frozen=True):
    node: str
    presence: str
    blocks: int
    free_bytes: int
    rotten: int
    problem: str = ""


class RepairResponse(msgspec.Struct, AsDataclass, frozen=True):
    blocks: int  # below their copies
    copies: int  # that are missing in all
    bytes: int  # that have to be copied
    seconds: float | None  # an estimate; None when nothing was copied lately
    running: int  # copies being made now
    surplus: int  # blocks with more copies than wanted
    recovering: bool
    lost: list[BlockId]  # no copy is left on a present node; the first 100
    lost_blocks: int
    lost_files: list[str]  # files that refer to these; the first 100
    waiting_for: list[str]  # stopped nodes that are expected back
    nodes: list[StoreNode]
    begins_s: float = 0.0  # until the next copy is begun, when all that are left wait; otherwise 0


class Scrub(msgspec.Struct, frozen=True):
    """Read all blocks again from end to end, now. `node`: a name or id; "" all of them."""

    node: str = ""


class ScrubResponse(msgspec.Struct, AsDataclass, frozen=True):
    nodes: list[str]  # that have begun
    failed: list[str] = []


# -- retention and trash ---------------------------------------------------------------------------


class Retain(msgspec.Struct, frozen=True):
    """Set how many versions below the prefix are kept and how long superseded ones; `show` changes
    nothing."""

    prefix: str
    request: str
    versions: int = 0
    age_ms: int = 0
    show: bool = False


class RetainRow(msgspec.Struct, AsDataclass, frozen=True):
    prefix: str
    owner: str  # the user whose files it holds for; "" all users
    versions: int
    age_ms: int


class RetainResponse(msgspec.Struct, frozen=True):
    """The rules that can matter below the prefix: those below it and those above it."""

    rules: list[RetainRow]


class ListTrash(msgspec.Struct, frozen=True):
    prefix: str = ""
    after: int = 0  # entries after this one: for paging
    limit: int = 1000


class TrashRow(msgspec.Struct, AsDataclass, frozen=True):
    entry: int
    name: str
    versions: list[int]  # the last 100
    size: int  # of all of them together
    deleted: str
    by: str
    expired: bool
    purged: str  # when it will be


class TrashResponse(msgspec.Struct, frozen=True):
    entries: list[TrashRow]
    more: bool = False


class RestoreFile(msgspec.Struct, frozen=True):
    name: str
    request: str


class RestoreResponse(msgspec.Struct, AsDataclass, frozen=True):
    name: str
    versions: int


class EmptyTrash(msgspec.Struct, frozen=True):
    """Purge now what the caller owns below the prefix, after entry `after`. The entries before it
    were looked at already."""

    prefix: str
    request: str
    after: int = 0


class EmptyTrashResponse(msgspec.Struct, AsDataclass, frozen=True):
    versions: int
    size: int
    more: bool = False  # ask again, after `last`
    last: int = 0  # the last entry that was looked at


# -- the calls -------------------------------------------------------------------------------------

BEGIN: Final = Method("file.begin", Begin, BeginResponse, Role.USER, provisional=True)
WRITE_BLOCK: Final = Method("block.write", WriteBlock, WriteBlockResponse, Role.USER, known_by="put")
COMMIT: Final = Method("file.commit", Commit, PutResponse, Role.USER, known_by="put")
PUT_SMALL: Final = Method("file.put-small", PutSmallFile, PutResponse, Role.USER, known_by="put")
ABORT: Final = Method("file.abort", Abort, Empty, Role.USER, known_by="put")
REUSE: Final = Method("file.reuse", Reuse, Reused, Role.USER, provisional=True)
STAT: Final = Method("file.stat", Stat, StatResponse, Role.READER)
READ_BLOCK: Final = Method("block.read", ReadBlock, Empty, Role.READER)
LIST: Final = Method("file.ls", List, ListResponse, Role.READER)
VERSIONS: Final = Method("file.versions", Versions, VersionsResponse, Role.READER)
WHERE: Final = Method("file.where", ByName, WhereResponse, Role.READER)
STORE: Final = Method("file.store", Store, StoreResponse, Role.READER)
DELETE: Final = Method("file.delete", Delete, DeleteResponse, Role.USER, known_by="request")
REPAIR: Final = Method("sdfs.repair", Repair, RepairResponse, Role.READER)
SCRUB: Final = Method("sdfs.scrub", Scrub, ScrubResponse, Role.ADMIN)
RETAIN: Final = Method("file.retain", Retain, RetainResponse, Role.READER, also_changes=True, known_by="request")
LIST_TRASH: Final = Method("file.trash", ListTrash, TrashResponse, Role.READER)
RESTORE: Final = Method("file.restore", RestoreFile, RestoreResponse, Role.USER, known_by="request")
EMPTY_TRASH: Final = Method("file.empty-trash", EmptyTrash, EmptyTrashResponse, Role.USER, known_by="request")
