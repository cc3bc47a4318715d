# A single Raft core, and the messages that a test sends to it.
from __future__ import annotations

import random

from idunno.base.ids import Index, NodeId, Term
from idunno.consensus.core import events as e
from idunno.consensus.core.messages import (
    Append,
    AppendResponse,
    Entry,
    VoteResponse,
)
from idunno.consensus.core.raft import Raft
from idunno.consensus.core.terms import Terms
from idunno.consensus.core.voters import Voters
from tests.unit.consensus.world import CONFIG

ME, A, B, C, D = (NodeId(name) for name in ("me", "a", "b", "c", "d"))
LATE = 100_000  # ms: any election timeout is over


def core(
    *log_terms: int, voters: tuple[NodeId, ...] = (ME, A, B), learners: tuple[NodeId, ...] = (), term: int = 0
) -> Raft:
    terms = Terms()
    for t in log_terms:
        terms.append(Term(t), 10)
    hard = e.HardState(Term(max([term, *log_terms])))
    return Raft(ME, Voters(voters), {*voters, *learners}, terms, hard, CONFIG, random.Random(1), 0)


def lead(raft: Raft, now_ms: int = LATE) -> list[e.Output]:
    """Bring it through an election; the no-op is appended and not synced."""
    raft.handle(e.Tick(), now_ms)
    if raft.role is e.RaftRole.PRE_CANDIDATE:
        for voter in sorted(raft.voters - {ME}):
            raft.handle(e.Received(voter, VoteResponse(Term(raft.term + 1), True, pre=True)), now_ms)
    outputs = raft.handle(e.Persisted(raft._seq), now_ms)
    for voter in sorted(raft.voters - {ME}):
        outputs += raft.handle(e.Received(voter, VoteResponse(raft.term, True)), now_ms)
    assert raft.is_leader
    return outputs


def ack(raft: Raft, sender: NodeId, index: int, now_ms: int = LATE, round_: int = 0) -> list[e.Output]:
    return raft.handle(e.Received(sender, AppendResponse(raft.term, True, Index(index), round_)), now_ms)


def sync(raft: Raft, now_ms: int = LATE) -> list[e.Output]:
    return raft.handle(e.Persisted(raft._seq), now_ms)


def of(kind: type[e.Output], outputs: list[e.Output]) -> list[e.Output]:
    return [output for output in outputs if isinstance(output, kind)]


def append(term: int, prev: tuple[int, int], *entries: int, commit: int = 0) -> Append:
    new = tuple(Entry(Term(t), b"%d" % t) for t in entries)
    return Append(Term(term), Index(prev[0]), Term(prev[1]), Index(commit), 0, new)


class CommitsOldTerms(Raft):
    """Planted: commits an entry of an older term by counting (thesis, figure 3.7)."""

    def _advance_commit(self) -> None:
        self._commit_to(self._synced_by_majority())
