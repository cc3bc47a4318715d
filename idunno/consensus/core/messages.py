# The messages between voters and learners.
#
# Rule 1: messages may be lost, repeated and reordered. Each says enough (term, index, round) to be
#         judged on its own.
# Rule 2: a message is one frame's header, so the entries of one append are bounded in bytes and in
#         number.
# Rule 3: the connection's certificate says which node the sender is, so no message names it.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.ids import Index, NodeId, Term
from idunno.wire.calls import HEADER_BYTES_MAX, Empty, Method, Role

PAYLOAD_BYTES_MAX: Final = 512 * 1024
"""One entry's payload: half a frame's header, so that any entry fits an append."""
APPEND_BYTES_MAX: Final = 512 * 1024
"""Payload bytes in one append. A larger batch would hold up a heartbeat for over 4 ms at 1
Gbit/s."""
APPEND_ENTRIES_MAX: Final = 4096
"""Entries in one append. With 24 bytes around each they still fit a header: 512 KiB + 96 KiB < 1
MiB."""

INSTALL_BYTES_MAX: Final = 256 * 1024
"""How much of a snapshot one message carries. A heartbeat waits for 2 ms of a gigabit link."""

assert APPEND_BYTES_MAX + 24 * APPEND_ENTRIES_MAX + 4096 < HEADER_BYTES_MAX
assert PAYLOAD_BYTES_MAX <= APPEND_BYTES_MAX


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One entry of the log. Its index is its place. An empty payload is the no-op of a new term."""

    term: Term
    payload: bytes


class VoteRequest(msgspec.Struct, frozen=True, tag="vote"):
    """RequestVote (Raft thesis, 3.4). With `pre` it only asks whether the vote would be granted
    (9.6).

    `term` is the term that the caller wants to lead: one above its own if `pre`. `transfer`: the
    old leader asked for it (3.10), so hearing from that leader is not a reason to refuse.
    """

    term: Term
    last_index: Index
    last_term: Term
    pre: bool = False
    transfer: bool = False


class VoteResponse(msgspec.Struct, frozen=True, tag="voted"):
    """`term` is the caller's if granted, else the responder's own."""

    term: Term
    granted: bool
    pre: bool = False


class Append(msgspec.Struct, frozen=True, tag="append"):
    """AppendEntries (3.5). Without entries it is a heartbeat. `round` counts the leader's rounds
    for ReadIndex (6.4). `notice`: it only says what is committed, and a node that does not object
    need not respond."""

    term: Term
    prev_index: Index
    prev_term: Term
    commit: Index
    round: int
    entries: tuple[Entry, ...] = ()
    notice: bool = False


class AppendResponse(msgspec.Struct, frozen=True, tag="appended"):
    """`ok`: everything up to `index` equals the leader's log and is synced here.

    Not ok: the log differs at `index` (the append's prev_index); `hint_index` is the last place
    where it may agree, and `hint_term` this node's term there (thesis, end of 3.5, as etcd does
    it).
    """

    term: Term
    ok: bool
    index: Index
    round: int
    hint_index: Index = Index(0)
    hint_term: Term = Term(0)
    patient: bool = False  # the sender expects long pauses between appends (learner_turns.py)


class TimeoutNow(msgspec.Struct, frozen=True, tag="timeout-now"):
    """The leader hands over: stand for election at once (3.10)."""

    term: Term


class Install(msgspec.Struct, frozen=True, tag="install"):
    """InstallSnapshot (5.1): bytes `offset`.. of the leader's snapshot file of `size` bytes, which
    holds the state machine after entry `index` of term `last_term`."""

    term: Term
    index: Index
    last_term: Term
    size: int
    offset: int
    data: bytes


class InstallResponse(msgspec.Struct, frozen=True, tag="installed"):
    """`done`: this node has synced the leader's log up to `index`. Not done: next it wants the
    bytes of the snapshot of `index` from `offset` on. It says so again and again while it works on
    what it got (`offset` is the file's size then)."""

    term: Term
    index: Index
    offset: int
    done: bool = False


type RaftMessage = VoteRequest | VoteResponse | Append | AppendResponse | TimeoutNow | Install | InstallResponse


class RaftEnvelope(msgspec.Struct, frozen=True, omit_defaults=True):
    """One message between two nodes of the coordinator, sent with Caller.notify on
    Lane.CONSENSUS."""

    message: RaftMessage
    run: int  # of the sender's process (log_claims.py)
    # The sender's log is an old one. It copies the leader's, and promises nothing
    # (log_readmission.py).
    silent: bool = False


class Hello(msgspec.Struct, frozen=True):
    """A process asks others to listen to it. It shows its run, and what its disk holds."""

    run: int
    term: Term
    index: Index


class HelloResponse(msgspec.Struct, frozen=True):
    why: str  # why others do not listen to it, in one line; "" if they do
    voters: list[NodeId] = []  # as the responding node's log names them, in entry `voters_index`
    voters_index: Index = Index(0)
    # If it is refused: a term in which it once said something, as far as the responding node knows.
    term: Term = Term(0)


class Marks(msgspec.Struct, frozen=True):
    """From a leader of `term`: how far each voter, itself included, has acknowledged its log, and
    which run of the voter said so."""

    run: int
    term: Term
    marks: dict[NodeId, Index]
    runs: dict[NodeId, int] = {}


class Readmit(msgspec.Struct, frozen=True):
    """To the leader, from a process whose log was found to be an old one. It names its run, which
    promises nothing yet."""

    run: int


class ReadmitResponse(msgspec.Struct, frozen=True):
    """When the node's log holds entry `index` of `term`, its word may count again. Without an index
    it may not come back now, and `why` says the reason. Its boot number must then be above `boot`.
    `alive`: another process of the node was heard."""

    term: Term = Term(0)
    index: Index = Index(0)
    why: str = ""
    boot: int = 0
    alive: bool = False


RAFT: Final = Method("raft", RaftEnvelope, Empty, Role.NODE)
HELLO: Final = Method("raft.hello", Hello, HelloResponse, Role.NODE)
WHO: Final = Method("raft.who", Empty, Empty, Role.NODE)
"""To a process that this node does not listen to, because it has not said hello here."""
MARKS: Final = Method("raft.marks", Marks, Empty, Role.NODE)
READMIT: Final = Method("raft.readmit", Readmit, ReadmitResponse, Role.NODE)
