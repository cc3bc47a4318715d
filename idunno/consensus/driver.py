# The replicated log's interface to the rest of the node. It is usable before the log opens and
# after it closes; in between, it delegates to replica.py.
#
# Rule: the log says which nodes vote. The node says which others have the log, and how many copies
#       a response needs (set_members).
from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass
from typing import Any

from idunno.base.disk import Disk
from idunno.base.errors import Conflict, NotLeader, Unconfirmed
from idunno.base.ids import Index, NodeId, Term
from idunno.consensus.core.config import RaftConfig
from idunno.consensus.core.events import (
    ChangeVoters,
    Copy,
    Doubted,
    Hurry,
    Input,
    PeerLost,
    Propose,
    Received,
    SetMembers,
)
from idunno.consensus.core.learner_turns import patience_ms
from idunno.consensus.core.messages import RaftMessage
from idunno.consensus.core.raft import Raft
from idunno.consensus.core.voters import Voters
from idunno.consensus.participation import Health
from idunno.consensus.replica import Replica
from idunno.consensus.snapshots import Snapshots, StateMachine, load
from idunno.consensus.storage.log import Log

log = logging.getLogger("idunno.consensus")


@dataclass(frozen=True, slots=True)
class FollowerView:
    """What a leader knows of another node."""

    match: Index
    silent_ms: int
    installing: bool
    deferred: int = 0  # the entries at the end of the log that wait for its turn


class RaftDriver:
    """One node's replicated log. `send` must not block, and it may lose messages. At each start
    `apply` gets every committed entry once and in order, from index 1 or from after the snapshot.
    An empty payload is the no-op of a new term. One that `names_voters` says which nodes vote from
    then on.

    `voters`: the voters of a log in which no entry names any yet. Without a `machine` no snapshots
    are taken, sent or received. A node that is not `proved` follows and promises nothing until
    `prove`, because its log may be an old one (log_claims.py). `cpu_s`: the clock by which the cost
    of applying entries is measured.
    """

    def __init__(
        self,
        me: NodeId,
        disk: Disk,
        *,
        send: Callable[[NodeId, RaftMessage], None],
        apply: Callable[[Index, bytes], Any],
        config: RaftConfig,
        rng: random.Random,
        voters: Iterable[NodeId],
        members: Iterable[NodeId] = (),
        copies_needed: int = 1,
        machine: StateMachine | None = None,
        proved: bool = True,
        cpu_s: Callable[[], float] = float,
    ) -> None:
        self.me, self.config, self._proved = me, config, proved
        self.on_role: list[Callable[[bool, Term], None]] = []
        """Called with (True, term) when this node leads and has applied the no-op of its term, and
        with (False, term) when it does not lead any more."""
        self.on_leader: list[Callable[[NodeId | None, Term], None]] = []
        """Called whenever this node's role, its term or the leader that it knows has changed."""
        self.copies_needed = copies_needed
        self._disk, self._send, self._rng = disk, send, rng
        self._first_voters, self._members = frozenset(voters), frozenset(members)
        self._apply, self._machine, self._cpu_s = apply, machine, cpu_s
        self._health = Health(self._step_if_running)
        self._replica: Replica | None = None  # from the moment at which the log is open

    # -- life --------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Open snapshot and log and begin. Raises NotFound, Corrupt, Incompatible, DiskFailed (see
        Log.open)."""
        loaded = await load(self._machine, self._disk) if self._machine is not None else None
        head = loaded.head if loaded is not None else None
        opened = await Log.open(
            self._disk,
            snapshot=(head.index, head.term) if head is not None else None,
            segment_bytes=self.config.segment_bytes,
        )
        first = Voters(self._first_voters) if head is None else Voters(head.voters, head.voters_index)
        core = Raft(
            self.me,
            opened.voters(first),
            self._members,
            opened.terms,
            opened.hard,
            self.config,
            self._rng,
            int(asyncio.get_running_loop().time() * 1000),
            head.index if head is not None else Index(0),
        )
        self._replica = Replica(
            core,
            opened,
            loaded,
            self._health,
            self.config,
            self._disk,
            send=self._send,
            apply=self._apply,
            machine=self._machine,
            copies_needed=self.copies_needed,
            on_role=self.on_role,
            on_leader=self.on_leader,
            cpu_s=self._cpu_s,
        )
        await self._replica.start(
            "" if self._proved else "it has just started, and no other node has confirmed its log yet"
        )

    async def snapshot_before_stop(self, timeout_s: float) -> None:
        """Shorten the next start, for at most `timeout_s`. This node takes part meanwhile."""
        replica = self._replica
        if replica is not None and replica.running and replica.snapshots is not None and self.problem is None:
            await replica.snapshots.before_stop(lambda: replica.applying.index, timeout_s)

    async def hand_over(self) -> None:
        """Give the leadership away, if it has it. It waits for at most an election timeout."""
        if self._replica is not None:
            await self._replica.hand_over()

    async def stop(self, transfer: bool) -> None:
        """Stop. With `transfer`, hand the leadership over first."""
        if self._replica is not None:
            await self._replica.stop(transfer)

    # -- what it knows -----------------------------------------------------------------------------

    @property
    def problem(self) -> str | None:
        """Why this node takes no part at the moment (its disk refuses, an entry could not be
        applied). None: it takes part."""
        return self._health.problem

    @property
    def leader(self) -> NodeId | None:
        return self._replica.core.leader if self._replica is not None and self._replica.running else None

    @property
    def term(self) -> Term:
        return self._replica.core.term if self._replica is not None else Term(0)

    @property
    def is_leader(self) -> bool:
        return self._replica is not None and self._replica.running and self._replica.core.is_leader

    @property
    def commit(self) -> Index:
        return self._replica.core.commit if self._replica is not None else Index(0)

    @property
    def applied_index(self) -> Index:
        return self._replica.callers.applied_index if self._replica is not None else Index(0)

    @property
    def last_index(self) -> Index:
        return self._replica.core.terms.last if self._replica is not None else Index(0)

    def lag(self) -> dict[NodeId, int]:
        """On a leader: how many due entries each other node has yet to sync. Empty elsewhere."""
        return {node: self.last_index - seen.deferred - seen.match for node, seen in self.followers().items()}

    @property
    def voters(self) -> frozenset[NodeId]:
        """The voters that this node's log names, committed or not."""
        return self._replica.core.voters if self._replica is not None else self._first_voters

    @property
    def short_of_space(self) -> bool:
        """The disk is full and the log's reserve is not whole. Propose only what frees space."""
        return self._replica is not None and self._replica.running and self._replica.log.short

    @property
    def _snapshots(self) -> Snapshots | None:
        return self._replica.snapshots if self._replica is not None else None

    @property
    def snapshot_index(self) -> Index:
        return self._snapshots.index if self._snapshots is not None else Index(0)

    @property
    def busy_with_snapshot(self) -> bool:
        """Whether a snapshot is being taken, sent or received."""
        return self._snapshots is not None and self._snapshots.busy

    @property
    def received(self) -> tuple[Index, int]:
        """The end of the log, and how many bytes have come of a snapshot that is in flight. The
        value changes whenever more of the log has come."""
        return self.last_index, self._snapshots.incoming_bytes if self._snapshots is not None else 0

    def followers(self) -> dict[NodeId, FollowerView]:
        """On a leader: what it knows of each other voter and member."""
        if self._replica is None:
            return {}
        core, last = self._replica.core, self.last_index
        views = {}
        for node, p in core.peers.items():
            deferred = last - max(p.match, core.turns.due(node, p, last))
            views[node] = FollowerView(Index(p.match), p.unanswered * self.config.heartbeat_ms, p.installing, deferred)
        return views

    @property
    def delay_ms(self) -> int:
        """How long this node may go without news of deferrable entries."""
        return patience_ms(self.config) if self._replica is not None and self._replica.core.is_patient() else 0

    def takes_turns(self, node: NodeId) -> bool:
        """On a leader: whether `node` is a learner of a large cluster."""
        return self._replica is not None and node in self._replica.core.turns.places

    @property
    def voters_index(self) -> Index:
        """The index of the entry that named the voters."""
        return self._replica.core.named.index if self._replica is not None else Index(0)

    @property
    def durable(self) -> tuple[Term, Index]:
        """The term, and the last entry that is synced. At the start both are as the disk has them.
        Later the term is ahead of the disk while a flush is in progress, and so is a cut of the log
        that comes with it."""
        core = self._opened().core
        return core.term, core.synced

    # -- what the node tells it --------------------------------------------------------------------

    def unproved(self, why: str) -> None:
        """This node still waits for `prove`, for this reason."""
        if not self._proved:
            self._health.unproved(why)

    def prove(self) -> None:
        """The log holds what this node acknowledged: take part."""
        self._proved = True
        self._health.proved()

    def copy(self, term: Term) -> None:
        """The log is outdated. Copy the leader's without voting or acknowledging. `term`: a term
        that this node was once in, as others know."""
        self._opened().step(Copy(term))

    def doubt(self, node: NodeId) -> None:
        """The log of `node` is an old one: its disk lacks entries that it acknowledged."""
        self._step_if_running(Doubted(node))

    async def save(self, path: str, data: bytes) -> None:
        """Replace a small file that this node needs to take part, on a full disk too. Raises
        DiskFailed."""
        await self._opened().log.save(path, data)

    @property
    def copying(self) -> bool:
        return self._opened().core.copying

    def holds(self, term: Term, index: Index) -> bool:
        """Whether this node's synced log has the committed entry `index` of `term`, or a snapshot
        in its place."""
        core = self._opened().core
        terms = core.terms
        return core.synced >= index and (terms.base >= index or terms.term(index) == term)

    def refuse(self, why: str) -> None:
        """Stop taking part, for good."""
        self._health.broken(why, None)

    def receive(self, sender: NodeId, message: RaftMessage, *, counts: bool = True) -> None:
        """`counts` is false if the sender only copies the log."""
        if self._replica is not None and self._replica.running:
            self._replica.step(Received(sender, message, counts))

    def peer_lost(self, node: NodeId) -> None:
        """The connection to `node` closed. If it led, stand for election without waiting for its
        silence."""
        self._step_if_running(PeerLost(node))

    def hurry(self, node: NodeId) -> None:
        """A read at `node` waits for what is committed, so none of that may wait for its turn."""
        if self.takes_turns(node):
            self._step_if_running(Hurry(node))

    def set_members(self, members: Iterable[NodeId], copies_needed: int) -> None:
        """`members`: the nodes that get the log besides the voters. `copies_needed`: on how many
        nodes an entry must be synced before it is acknowledged."""
        self.copies_needed, self._members = copies_needed, frozenset(members)
        if self._replica is not None:
            self._replica.callers.copies_needed = copies_needed
        self._step_if_running(SetMembers(self._members))

    async def change_voters(self, voters: Iterable[NodeId], timeout_s: float) -> Index:
        """Add or remove one voter. Returns when the change is committed and applied here.

        Raises NotLeader, NoQuorum, Conflict (not possible now: nothing happened); Unconfirmed,
        DeadlineExceeded.
        """
        core = self._opened().callers.leading()
        wanted = frozenset(voters)
        why = core.change_refused(wanted)
        if why:
            raise Conflict(f"the voters cannot be changed now: {why}")
        log.info("voters changed", extra={"voters": sorted(wanted), "index": self.last_index + 1, "term": self.term})
        return (await self._commit(ChangeVoters(wanted), timeout_s))[1]

    async def mark_end(self, timeout_s: float) -> tuple[Term, Index]:
        """Commit an entry without content, after everything that this leader's log holds. Returns
        its term and index. Raises NotLeader, NoQuorum (nothing happened); Unconfirmed,
        DeadlineExceeded."""
        self._opened().callers.leading()
        return await self._commit(Propose((b"",)), timeout_s)

    async def _commit(self, event: ChangeVoters | Propose, timeout_s: float) -> tuple[Term, Index]:
        """Have the one entry of `event` appended, committed and applied here."""
        replica = self._opened()
        core = replica.core
        term, index = core.term, Index(core.terms.last + 1)
        replica.step(event)
        await self.applied(index, timeout_s)
        if core.terms.term(index) != term:
            raise Unconfirmed(f"leadership was lost before entry {index} was committed")
        return term, index

    # -- what callers ask --------------------------------------------------------------------------

    def propose(
        self, payload: bytes, timeout_s: float, *, deferrable: bool = False
    ) -> Coroutine[Any, Any, tuple[Index, int, Any]]:
        """Append `payload`, and wait until it is committed, applied here and synced on
        `copies_needed` nodes. `deferrable`: learners may get it late (learner_turns.py).

        Returns its index, the number of nodes that have synced it, and what `apply` returned.
        Raises NotLeader, NoQuorum, Exhausted, InvalidArgument (certainly not appended);
        Unconfirmed, DeadlineExceeded (it may happen, or have happened).
        """
        return self._opened().callers.propose(payload, timeout_s, deferrable=deferrable)

    async def read_index(self, timeout_s: float) -> Index:
        """An index such that a state machine that has applied it has seen all that was committed
        before this call.

        Raises NotLeader, NoQuorum, Exhausted, DeadlineExceeded. A read changes nothing, so it may
        always be repeated.
        """
        return await self._opened().callers.read_index(timeout_s)

    async def applied(self, index: Index, timeout_s: float) -> None:
        """Wait until this node has applied `index`. Raises DeadlineExceeded, Exhausted, Unavailable
        (this node applies nothing any more)."""
        await self._opened().callers.applied(index, timeout_s)

    def _opened(self) -> Replica:
        """Raises NotLeader if the log is not open yet."""
        if self._replica is None:
            raise NotLeader(f"{self.me} is not running")
        return self._replica

    def _step_if_running(self, event: Input) -> None:
        if self._replica is not None and self._replica.running:
            self._replica.step(event)
