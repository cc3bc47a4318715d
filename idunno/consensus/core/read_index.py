# Linearizable reads on a leader. Each waits for proof that the node still led after it arrived.
#
# Source: the Raft thesis, 6.4. Nothing here changes term, vote, role, log or commit: raft.py does
# that.
# Rule 1: one round of heartbeats serves all reads that wait. A round in progress began before later
#         reads came, and proves nothing for them.
# Rule 2: a round asks the voters that were the first to respond to the last heartbeat, and no more
#         than make a majority with the leader. If they are silent for `read_wait_ms`, it asks all.
from __future__ import annotations

from collections.abc import Iterable

from idunno.base.ids import Index, NodeId


class ReadIndex:
    """The reads in one leader's term. They are the numbers that the driver gave them."""

    def __init__(self) -> None:
        # Goes out with every append; a response that bears it was sent after the round began.
        self.round = 0
        self.ask_all_ms: int | None = None  # when a round that asked only a few voters asks all
        self.in_flight: tuple[Index, tuple[int, ...]] | None = None
        self.waiting: list[int] = []
        self._quick: frozenset[NodeId] = frozenset()
        self.answered: set[NodeId] | None = None  # since the last heartbeat, until they are enough

    def add(self, read: int) -> None:
        self.waiting.append(read)

    def take_waiting(self) -> tuple[int, ...]:
        waiting, self.waiting = tuple(self.waiting), []
        return waiting

    def begin(self, commit: Index) -> bool:
        """Begin a round for the reads that wait, for the state machine as of `commit`. Returns
        False if there are none, or if a round is in progress."""
        if self.in_flight is not None or not self.waiting:
            return False
        self.round += 1
        self.in_flight = (commit, self.take_waiting())
        return True

    def finish(self) -> tuple[Index, tuple[int, ...]]:
        """A majority has responded in the round. Returns as of which index reads may be served, and
        which reads."""
        assert self.in_flight is not None, "no round is under way"
        found, self.in_flight, self.ask_all_ms = self.in_flight, None, None
        return found

    def all(self) -> tuple[int, ...]:
        """The reads in progress and those that wait."""
        return (*(self.in_flight[1] if self.in_flight is not None else ()), *self.waiting)

    # -- quick voters ------------------------------------------------------------------------------

    def heartbeat(self) -> None:
        """All voters are asked whether they are there."""
        self.answered = set()

    def heard(self, voter: NodeId, needed: int) -> None:
        """A voter responded. `needed`: how many make a majority with the leader."""
        if self.answered is not None:
            self.answered.add(voter)
            if len(self.answered) >= needed:
                self._quick, self.answered = frozenset(self.answered), None

    def quick(self, voters: Iterable[NodeId], needed: int) -> frozenset[NodeId]:
        """The voters to ask. It is empty if too few of `voters` are known to be quick: then ask
        all."""
        return self._quick if len(self._quick.intersection(voters)) >= needed else frozenset()
