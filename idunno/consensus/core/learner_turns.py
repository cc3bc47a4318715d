"""Decides when the learners of a large cluster hear from the leader (decision 99).

Rule 1: this only delays messages to nodes that no commit, read or acknowledgement counts on.
Rule 2: a deferrable entry waits for the learner's turn, unless an urgent entry follows it, the
        learner wants to read, or too many have gathered.
Rule 3: a turn is also the learner's only heartbeat. Pauses are long only while it responds, and
        says that it expects them.
"""

from __future__ import annotations

from typing import Final

from idunno.base.ids import NodeId
from idunno.consensus.core.config import RaftConfig
from idunno.consensus.core.progress import Progress

MEMBERS_MIN: Final = 16
"""In a smaller cluster, the learners cost hardly more than the voters."""
VOTERS_MIN: Final = 6
"""A majority of these has the four copies that an acknowledgement needs."""
LONG_BEATS: Final = 24
"""Heartbeats from one turn to the next: 3.6 s, a third of the time after which a follower counts
as stalled."""
SHORT_BEATS: Final = 4
"""The same within the usual election timeout."""
DEFERRED_MAX: Final = 256
"""So many entries are worth an append, and a learner applies them in about 20 ms."""


def has_turns(voters: frozenset[NodeId], members: frozenset[NodeId]) -> bool:
    """Whether the learners of this cluster take turns."""
    return len(members) >= MEMBERS_MIN and len(voters) >= VOTERS_MIN


def patience_ms(config: RaftConfig) -> int:
    """How much longer than a voter such a learner believes in a silent leader."""
    return (LONG_BEATS + 2 * SHORT_BEATS) * config.heartbeat_ms


class LearnerTurns:
    """A leader's schedule for its learners."""

    def __init__(self, config: RaftConfig) -> None:
        self.places: dict[NodeId, int] = {}
        """The learners that take turns, each with its place in the order."""
        self.urgent = 0
        """The last entry that all must get at once."""
        self._beats = 0
        # A learner must not need a snapshot for what was only deferred.
        self._deferred_max = min(DEFERRED_MAX, config.keep_entries)

    def arrange(self, voters: frozenset[NodeId], members: frozenset[NodeId]) -> None:
        learners = sorted(members - voters) if has_turns(voters, members) else []
        self.places = {node: place for place, node in enumerate(learners)}

    def beat(self) -> None:
        """The time of one heartbeat has passed."""
        self._beats += 1

    def is_turn(self, node: NodeId, p: Progress) -> bool:
        if p.probing:
            return True  # it may not know this leader yet
        is_calm = p.patient and not p.unanswered and not p.inflight
        return (self._beats + self.places[node]) % (LONG_BEATS if is_calm else SHORT_BEATS) == 0

    def due(self, node: NodeId, p: Progress, last: int) -> int:
        """Up to which entry a follower should be sent a log that ends at `last`."""
        if node not in self.places or last - p.next >= self._deferred_max:
            return last
        return max(self.urgent, p.wanted, p.turn_end)

    def needs_notice(self, node: NodeId, p: Progress, commit: int) -> bool:
        """Whether a follower should hear of `commit` before its next append."""
        if node in self.places:
            commit = min(commit, max(self.urgent, p.wanted))
        return min(commit, p.match) > p.commit_sent
