# Serves callers that propose an entry, request a read index, or wait for an entry to be applied.
#
# Rule 1: a proposal is acknowledged when it is committed, applied and synced on `copies_needed`
#         nodes. NotLeader, NoQuorum and Exhausted mean that it was certainly not appended. Any
#         later failure is Unconfirmed or DeadlineExceeded.
# Rule 2: all proposals of one turn of the loop become one append, together with later ones that are
#         worth a wait (batching.py).
# Rule 3: every wait ends, and an error says how far the work had come.
from __future__ import annotations

import asyncio
import heapq
import math
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from idunno.base.errors import (
    WHEN_MOVED,
    DeadlineExceeded,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    NoQuorum,
    NotLeader,
    Unavailable,
    Unconfirmed,
)
from idunno.base.ids import Index
from idunno.consensus.core.batching import Gathering
from idunno.consensus.core.config import RaftConfig
from idunno.consensus.core.events import Propose, Read
from idunno.consensus.core.messages import PAYLOAD_BYTES_MAX
from idunno.consensus.core.quorum import majority
from idunno.consensus.core.raft import Raft
from idunno.consensus.core.voters import names_voters
from idunno.consensus.participation import Health

EXPIRE_REST_S: Final = 1e-6
"""The pause between two looks for late proposals, for each proposal that was looked at. It is ten
times as long as the look takes. Of ten thousand callers with different deadlines, one is told at
most 10 ms late. A look for each deadline took a second."""


class Callers:
    """`step` hands the core what the callers want of it, and `hurry` has committed entries applied
    now. After `close` nothing can be proposed. `applied`: the last entry that this node has applied
    so far."""

    def __init__(
        self,
        core: Raft,
        config: RaftConfig,
        health: Health,
        step: Callable[[Propose | Read], None],
        hurry: Callable[[], None],
        copies_needed: int,
        applied: Index,
    ) -> None:
        self.copies_needed = copies_needed
        self.applied_index = applied
        """The last entry that this node has applied."""
        self._me, self._config, self._health, self._step, self._hurry = core.me, config, health, step, hurry
        self._core: Raft | None = core  # None: closed
        self._loop = asyncio.get_running_loop()
        self._new: list[Proposal] = []  # to be appended together, see `_gather`
        self._gathering = Gathering()
        self._waiting: asyncio.TimerHandle | None = None  # for more proposals
        self._expiry: asyncio.TimerHandle | None = None
        self._expiry_s = math.inf  # when it fires, in loop time
        # Appended here in this term, and not acknowledged yet:
        self._proposals: OrderedDict[Index, Proposal] = OrderedDict()
        self._reads: dict[int, asyncio.Future[Index]] = {}
        self._read_number = 0
        self._awaited = IndexWaiters()

    def close(self) -> None:
        self.lose("this node is stopping")
        self._core = None
        if self._waiting is not None:
            self._waiting.cancel()
            self._waiting = None
            self._append_new()  # this refuses them
        if self._expiry is not None:
            self._expiry.cancel()
            self._expiry = None

    # -- what they ask -----------------------------------------------------------------------------

    async def propose(self, payload: bytes, timeout_s: float, *, deferrable: bool = False) -> tuple[Index, int, Any]:
        """See RaftDriver.propose."""
        if not 1 <= len(payload) <= PAYLOAD_BYTES_MAX:
            raise InvalidArgument(f"a command has 1 to {PAYLOAD_BYTES_MAX} bytes, this one has {len(payload)}")
        if names_voters(payload):
            raise InvalidArgument("only change_voters may name voters")
        core = self._core
        # If other proposals are there, the check that let in the first of them still holds.
        if core is None or not self._new:
            core = self.leading()
        # Proposals that callers gave up count, too. What was in the log when this node was elected
        # does not: after a restart of all nodes that is the whole log.
        uncommitted = core.terms.last - max(core.commit, core.term_start)
        waiting = len(self._new) + max(len(self._proposals), uncommitted)
        if waiting >= self._config.proposals_max:
            raise Exhausted(f"{waiting} proposals are waiting at the leader, which is its limit; try again later")
        now_s = self._loop.time()
        proposal = Proposal(payload, self._loop.create_future(), timeout_s, now_s + timeout_s, deferrable)
        self._gather(proposal, now_s)
        self._expire_by(proposal.end_s)
        try:
            return await proposal.response
        finally:
            if proposal.index is not None and self._proposals.get(proposal.index) is proposal:
                del self._proposals[proposal.index]

    async def read_index(self, timeout_s: float) -> Index:
        """See RaftDriver.read_index."""
        core = self.leading()
        if len(self._reads) >= self._config.proposals_max:
            raise Exhausted(f"{len(self._reads)} reads are waiting at the leader, which is its limit; try again later")
        self._read_number += 1
        read = self._read_number
        response = self._reads[read] = self._loop.create_future()
        self._step(Read(read))
        # asyncio.timeout costs five times as much.
        timer = self._loop.call_later(timeout_s, _give_up, response)
        try:
            index: Index = await response
            return index
        except TimeoutError:
            self.leading()
            raise DeadlineExceeded(
                f"no read index after {timeout_s:g} s: {core.answering(3)} of {len(core.voters)} voters respond, "
                f"committed {core.commit}, this term began at {core.term_start}"
            ) from None
        finally:
            timer.cancel()
            self._reads.pop(read, None)

    async def applied(self, index: Index, timeout_s: float) -> None:
        """See RaftDriver.applied."""
        self._check_applies()
        if self.applied_index >= index:
            return
        if len(self._awaited) >= self._config.proposals_max:
            raise Exhausted(f"{len(self._awaited)} callers are waiting for entries to be applied; try again later")
        self._hurry()
        try:
            await self._awaited.wait(index, timeout_s)
        except TimeoutError:
            core = self._core
            known = f", known committed {core.commit}, log ends at {core.terms.last}" if core is not None else ""
            leader = (core.leader if core is not None else None) or "unknown"
            raise DeadlineExceeded(
                f"entry {index} not applied here after {timeout_s:g} s: applied {self.applied_index}{known}, leader {leader}"
            ) from None

    def leading(self) -> Raft:
        """The core of a leader. Raises NotLeader. Raises NoQuorum if too few voters respond, on a
        leader or on a node that hears no leader."""
        core = self._core
        if core is None:
            raise NotLeader(f"{self._me} is not running")
        if core.accepts_proposals and core.answering(3) >= majority(len(core.voters)):
            return core
        raise self._refusal(core)

    def _refusal(self, core: Raft) -> NotLeader | NoQuorum:
        lost = f"start the others, or see `idunno recover` if they are lost for good; {WHEN_MOVED}"
        voters, needed = len(core.voters), majority(len(core.voters))
        if core.accepts_proposals:
            return NoQuorum(f"{core.answering(3)} of {voters} voters respond, {needed} are needed; {lost}")
        silent_ms = core.leaderless_ms(int(self._loop.time() * 1000))
        if self._health.problem is None and silent_ms > 2 * self._config.election_ms_max:
            return NoQuorum(
                f"no leader for {silent_ms / 1000:.1f} s: fewer than {needed} of {voters} voters are up and reach "
                f"each other; {lost}"
            )
        led = f"the leader is {core.leader}" if core.leader else "a leader is being elected"
        return NotLeader(f"{self._me} is not the leader: {self._health.problem or led}")

    def _check_applies(self) -> None:
        if self._health.stuck:
            raise Unavailable(f"{self._me} cannot apply the log: {self._health.problem}; use another node")

    # -- what happened -----------------------------------------------------------------------------

    def read_ready(self, reads: tuple[int, ...], index: Index) -> None:
        for read in reads:
            if (response := self._reads.get(read)) is not None and not response.done():
                response.set_result(index)

    def read_failed(self, reads: tuple[int, ...]) -> None:
        for read in reads:
            if (response := self._reads.get(read)) is not None and not response.done():
                response.set_exception(NotLeader(f"{self._me} lost the leadership; use the new leader"))

    def was_applied(self, index: Index, value: Any) -> None:
        self.applied_index = index
        proposal = self._proposals.get(index)
        if proposal is not None:
            proposal.applied, proposal.value = True, value

    @property
    def awaits(self) -> bool:
        """Whether a caller waits for an entry to be applied here."""
        return len(self._awaited) > 0

    def applied_more(self) -> None:
        """Wake the callers whose entry has been applied."""
        self._awaited.reached(self.applied_index)

    def settle(self) -> None:
        """Acknowledge the proposals that are applied and on enough nodes."""
        if not self._proposals:
            return
        oldest, applied, core = next(iter(self._proposals)), self.applied_index, self._core
        if oldest > applied or core is None or not core.is_leader:
            return
        synced = core.copies()
        copies, answered = len(synced), 0
        ready = min(applied, synced[self.copies_needed - 1]) if self.copies_needed <= copies else 0
        while oldest <= ready:
            index, proposal = self._proposals.popitem(last=False)
            # An entry is never on more nodes than the one before it.
            while synced[copies - 1] < index:
                copies -= 1
            if not proposal.response.done():
                proposal.response.set_result((index, copies, proposal.value))
                answered += 1
            if not self._proposals:
                break
            oldest = next(iter(self._proposals))
        if answered:
            self._gathering.answered(answered, self._loop.time())

    def lose(self, why: str) -> None:
        """The leadership is gone, or this node is about to stop. What was appended here may or may
        not be committed."""
        commit = self._core.commit if self._core is not None else 0
        proposals, self._proposals = self._proposals, OrderedDict()
        for index, proposal in proposals.items():
            state = "is committed" if index <= commit else "was appended"
            proposal.fail(
                Unconfirmed(f"{why}: entry {index} {state}, so the change may have happened; check before trying again")
            )

    def fail_awaited(self) -> None:
        """This node applies nothing any more."""
        self.applied_more()  # wakes those whose entry was applied before
        self._awaited.fail(Unavailable(f"{self._me} cannot apply the log: {self._health.problem}; use another node"))

    # ----------------------------------------------------------------------------------------------

    def _gather(self, proposal: Proposal, now_s: float) -> None:
        """Have it appended at the end of this turn of the loop, or when the proposals that are
        worth a wait have come."""
        self._new.append(proposal)
        if len(self._new) == 1:
            wait_s = self._gathering.first(now_s)
            if wait_s:
                self._waiting = self._loop.call_later(wait_s, self._gathered)
            else:
                self._loop.call_soon(self._append_new)
        elif self._waiting is not None and self._gathering.another():
            self._waiting.cancel()
            self._waiting = None
            self._loop.call_soon(self._append_new)

    def _gathered(self) -> None:
        wait_s = self._gathering.on(self._loop.time())
        self._waiting = self._loop.call_later(wait_s, self._gathered) if wait_s else None
        if self._waiting is None:
            self._append_new()

    def _append_new(self) -> None:
        self._gathering.appended()
        new, self._new = self._new, []
        core = self._core
        if core is None or not core.accepts_proposals:
            leader = (core.leader if core is not None else None) or "not known"
            for proposal in new:
                proposal.fail(NotLeader(f"{self._me} is not the leader any more; the leader is {leader}"))
            return
        payloads, index = list[bytes](), core.terms.last
        for proposal in new:
            if not proposal.response.done():
                index = proposal.index = Index(index + 1)
                self._proposals[index] = proposal
                payloads.append(proposal.payload)
        if payloads:
            self._step(Propose(tuple(payloads), all(proposal.deferrable for proposal in new)))

    def _expire_by(self, end_s: float) -> None:
        """Keep one timer for all proposals, and move it only when it must fire earlier. Nearly all
        complete long before."""
        if self._expiry is not None:
            if self._expiry_s <= end_s:
                return
            self._expiry.cancel()
        self._expiry, self._expiry_s = self._loop.call_at(end_s, self._expire), end_s

    def _expire(self) -> None:
        self._expiry = None
        # A loop may round a timer down.
        now_s, next_s = max(self._expiry_s, self._loop.time()), math.inf
        proposals = [*self._proposals.values(), *self._new]
        for proposal in proposals:
            if proposal.end_s > now_s:
                next_s = min(next_s, proposal.end_s)
            elif not proposal.response.done():
                story = self._story(proposal)
                proposal.fail(DeadlineExceeded(f"no response after {proposal.timeout_s:g} s: {story}"))
        if next_s < math.inf:
            self._expire_by(max(next_s, now_s + len(proposals) * EXPIRE_REST_S))

    def _story(self, proposal: Proposal) -> str:
        """How far a proposal has come, with the numbers that decide about it."""
        index, core = proposal.index, self._core
        if index is None or core is None:
            return "it is not in the log yet"
        copies = sum(synced >= index for synced in core.copies())
        if index > core.commit:
            voters = len(core.voters)
            needed = majority(voters)
            return (
                f"entry {index} is synced on {copies} nodes, but not committed: {needed} of {voters} voters are needed"
            )
        if not proposal.applied:
            return f"entry {index} is committed, but not applied yet (applied {self.applied_index})"
        missing = sorted(node for node, p in core.peers.items() if p.match < index)
        return (
            f"entry {index} is committed, {copies} of {self.copies_needed} copies are synced; no "
            f"acknowledgement from {', '.join(missing) or 'any other node'}"
        )


def _give_up(response: asyncio.Future[Index]) -> None:
    if not response.done():
        response.set_exception(TimeoutError())


class Proposal(msgspec.Struct, eq=False):
    """A payload that is being appended, and the response that its caller waits for."""

    payload: bytes
    response: asyncio.Future[tuple[Index, int, Any]]
    timeout_s: float
    end_s: float  # by the loop's clock
    deferrable: bool
    index: Index | None = None  # None: not appended yet
    applied: bool = False
    value: Any = None  # what apply returned

    def fail(self, error: IdunnoError) -> None:
        if not self.response.done():
            self.response.set_exception(error)


@dataclass(slots=True)
class IndexWaiters:
    """Callers that wait for an index to be reached. Its length is the number that still wait."""

    # By index, and with those that gave up:
    _heap: list[tuple[int, int, asyncio.Future[None]]] = field(default_factory=list)
    _number: int = 0
    _waiting: int = 0

    def __len__(self) -> int:
        return self._waiting

    async def wait(self, index: int, timeout_s: float) -> None:
        """Raises TimeoutError."""
        self._number += 1
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._heap, (index, self._number, waiter))
        self._waiting += 1
        try:
            async with asyncio.timeout(timeout_s):
                await waiter
        finally:
            self._waiting -= 1
            waiter.cancel()  # does nothing to a completed one
            # Waiters that gave up stay until they are more than half. When the heap was rebuilt for
            # each of them, ten thousand took 4.6 s.
            if len(self._heap) > 2 * self._waiting:
                self._heap = [item for item in self._heap if not item[2].done()]
                heapq.heapify(self._heap)

    def reached(self, index: int) -> None:
        while self._heap and self._heap[0][0] <= index:
            waiter = heapq.heappop(self._heap)[2]
            if not waiter.done():
                waiter.set_result(None)

    def fail(self, error: IdunnoError) -> None:
        heap, self._heap = self._heap, []
        for _, _, waiter in heap:
            if not waiter.done():
                waiter.set_exception(error)
