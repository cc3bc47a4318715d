# All inputs and outputs of the Raft core, as small frozen values.
#
# Rule 1: a promise (a granted vote, the acknowledgement of an append) leaves the core only inside
#         `Persist.then`, or if what it promises is synced already. The driver syncs first, then
#         sends.
# Rule 2: outputs are carried out in list order. Persists are made durable in the order in which
#         they came.
from __future__ import annotations

import enum

import msgspec

from idunno.base.ids import Index, NodeId, Term
from idunno.consensus.core.messages import Entry, Install, InstallResponse, RaftMessage


class RaftRole(enum.Enum):
    FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER = "follower", "pre-candidate", "candidate", "leader"


class _Value(msgspec.Struct, frozen=True, gc=False):
    """Several of these are made for every append, and a Struct costs a tenth of a frozen
    dataclass."""


class HardState(_Value, frozen=True):
    """What a voter may never forget (Raft thesis, figure 3.1)."""

    term: Term
    voted_for: NodeId | None = None


# -- inputs ----------------------------------------------------------------------------------------


class Tick(_Value, frozen=True):
    """`Raft.deadline_ms()` has come. A tick that is early or late does no harm."""


class Received(_Value, frozen=True):
    """`counts` is false if the sender only copies the log, because its own was an old one. Its
    responses then decide nothing."""

    sender: NodeId
    message: RaftMessage
    counts: bool = True


class Persisted(_Value, frozen=True):
    """Every Persist up to `seq` is synced."""

    seq: int


class Propose(_Value, frozen=True):
    """Append these payloads. This is allowed only while `accepts_proposals`. The first gets index
    `terms.last + 1`. `deferrable`: learners may get them late (learner_turns.py)."""

    payloads: tuple[bytes, ...]
    deferrable: bool = False


class Hurry(_Value, frozen=True):
    """A read at `node` waits for what is committed."""

    node: NodeId


class Read(_Value, frozen=True):
    """Request an index that is safe to read at. ReadReady or ReadFailed follows, with the same
    `read`."""

    read: int


class PeerLost(_Value, frozen=True):
    """The connection to `node` closed."""

    node: NodeId


class Transfer(_Value, frozen=True):
    """Hand the leadership to the voter that is furthest along, if this node leads (thesis,
    3.10)."""


class SetMembers(_Value, frozen=True):
    """All nodes that should have the log. Those that do not vote are learners."""

    members: frozenset[NodeId]


class ChangeVoters(_Value, frozen=True):
    """Append an entry that names these voters. This is allowed only while `change_refused` returns
    "". The entry gets index `terms.last + 1`."""

    voters: frozenset[NodeId]


class Installed(_Value, frozen=True):
    """A snapshot from `sender` is durable here: the state machine after entry `index` of `term`,
    with the voters named by then."""

    sender: NodeId
    index: Index
    term: Term
    voters: frozenset[NodeId]
    voters_index: Index


class Compacted(_Value, frozen=True):
    """The log has dropped the entries up to `index`, because a snapshot covers them."""

    index: Index


class Halt(_Value, frozen=True):
    """`on`: this node cannot keep a promise, because its disk refuses or it cannot apply. It leads,
    votes and acknowledges nothing until Halt(False)."""

    on: bool


class Doubted(_Value, frozen=True):
    """The log of `node` was found to be an old one. What it acknowledged does not count as a copy
    any more, until the node says so again."""

    node: NodeId


class Copy(_Value, frozen=True):
    """This node stays halted, but it copies the leader's log, in place of its own where they
    differ, and says how far it has come. It does so until Halt(False). `term`: a term that this
    node was once in, as others know, whatever its disk says."""

    term: Term


type Input = (
    Tick
    | Received
    | Persisted
    | Propose
    | Hurry
    | Read
    | PeerLost
    | Transfer
    | SetMembers
    | ChangeVoters
    | Installed
    | Compacted
    | Halt
    | Copy
    | Doubted
)


# -- outputs ---------------------------------------------------------------------------------------


class Send(_Value, frozen=True):
    to: NodeId
    message: RaftMessage


class SendEntries(_Value, frozen=True):
    """Send an Append with the entries `first`..`last` of this node's log, if it still leads `term`
    when they are read."""

    to: NodeId
    term: Term
    prev_term: Term
    first: Index
    last: Index
    commit: Index
    round: int


class Persist(_Value, frozen=True):
    """Sync the hard state, if given, and the entries; then send `then`, and tell the core
    Persisted(seq).

    Entries replace whatever the log holds from `first` on. `reset`: nothing that the log holds
    counts any more, and it goes on after the snapshot of this index.
    """

    seq: int
    hard: HardState | None
    first: Index
    entries: tuple[Entry, ...]
    then: tuple[Send, ...]
    reset: Index | None = None


class SendSnapshot(_Value, frozen=True):
    """The log does not hold the entries that `to` needs any more. Send it the newest snapshot, as
    long as this node leads `term` and `to` is `installing`."""

    to: NodeId
    term: Term


class TakeInstall(_Value, frozen=True):
    """A part of a snapshot that this node needs, from the leader of its term."""

    sender: NodeId
    message: Install


class InstallAnswered(_Value, frozen=True):
    """How far a follower has come with the snapshot that it is being sent."""

    sender: NodeId
    message: InstallResponse


class Committed(_Value, frozen=True):
    """Entries up to `index` are committed: apply them in order."""

    index: Index


class RoleChanged(_Value, frozen=True):
    """The role, the term or the known leader has changed."""

    role: RaftRole
    term: Term
    leader: NodeId | None


class ReadReady(_Value, frozen=True):
    reads: tuple[int, ...]
    index: Index


class ReadFailed(_Value, frozen=True):
    """This node has lost the leadership, or never had it: ask the leader."""

    reads: tuple[int, ...]


type Output = (
    Send
    | SendEntries
    | SendSnapshot
    | TakeInstall
    | InstallAnswered
    | Persist
    | Committed
    | RoleChanged
    | ReadReady
    | ReadFailed
)
