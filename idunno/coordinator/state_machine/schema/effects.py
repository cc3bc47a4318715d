# Effects: the events that an applied command emits to the node's unreplicated components.
#
# Rule 1: The state machine reports its effects; nothing polls for them. The small-block store, the
#         scheduler, the locator and the node's own settings follow the state machine by them, and
#         need not scan it.
# Rule 2: Every node's state machine reports the same effects. Each subscriber decides whether it
#         acts on them on every node, only on the leader, or only on the node concerned.
# Rule 3: A restart replays the log, so an effect may come again. Subscribers must be idempotent.
from __future__ import annotations

import msgspec

from idunno.base.ids import BlockId, Index, NodeId
from idunno.coordinator.state_machine.schema.records import Block, VersionRecord


class _Effect(msgspec.Struct, frozen=True, gc=False):
    """The base of effects, which are made for every entry: a Struct costs a quarter of a frozen
    dataclass."""


class RosterChanged(_Effect, frozen=True):
    """A node, its presence or address, a user, a key for HTTP or the cluster's key changed.
    Identities, peers and the reply rule follow this."""


class KeepSmall(_Effect, frozen=True):
    """Keep this content in the node's small-block store, because the state machine holds only its
    name."""

    block: BlockId
    content: bytes


class VersionMade(_Effect, frozen=True):
    name: str
    version: int
    blocks: tuple[Block, ...]


class FileDeleted(_Effect, frozen=True):
    """A file is gone with all its versions: into the trash, or for good if it was below .idunno/.
    BlocksFreed reports what becomes of its blocks."""

    name: str
    versions: tuple[VersionRecord, ...]


class BlocksFreed(_Effect, frozen=True):
    """Nothing refers to these blocks any more. They may still be pinned by open puts."""

    blocks: tuple[BlockId, ...]


class RetentionChanged(_Effect, frozen=True):
    """A retention rule was set or removed."""


class ModelChanged(_Effect, frozen=True):
    """A model's record changed, or the model was undeployed and is gone."""

    model: str


class SecretSet(_Effect, frozen=True):
    """A secret or an .env file was stored, perhaps under a key that this node lacks."""


class DomainChanged(_Effect, frozen=True):
    """The domain, its trial, a certificate or an order has changed."""


class ApplicationChanged(_Effect, frozen=True):
    """An application was made, changed or removed."""

    name: str


class JobChanged(_Effect, frozen=True):
    """A job's state, counts or tasks changed, or it was forgotten and is gone."""

    job: str
    # An attempt at this task ended; PLANNING: an attempt to count the job's rows.
    task: int | None = None


class JobsReplaced(_Effect, frozen=True):
    """A snapshot replaced the state. Any job may be gone, or in a state that it never had
    before."""


class TaskCompleted(_Effect, frozen=True):
    """For rates: this many rows of a model were processed at this state machine time. For the
    scheduler: by which node, and how many had an error."""

    job: str
    task: int
    model: str
    queries: int
    at_ms: int
    node: NodeId
    errors: int


class DigestDue(_Effect, frozen=True):
    """Take the digest of the state machine as it is now."""


class DigestTold(_Effect, frozen=True):
    """The digest that the state machine should have after entry `of`."""

    of: Index
    digest: bytes


Effect = (
    RosterChanged
    | KeepSmall
    | VersionMade
    | FileDeleted
    | BlocksFreed
    | RetentionChanged
    | ModelChanged
    | SecretSet
    | DomainChanged
    | ApplicationChanged
    | JobChanged
    | JobsReplaced
    | TaskCompleted
    | DigestDue
    | DigestTold
)
