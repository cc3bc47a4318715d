# What a leader knows of one follower's log, and how much it may send ahead.
#
# Rule 1: `match` only rises. The follower has acknowledged that much, synced, in this term.
# Rule 2: `next` is ahead of `match` by what is in progress (pipelining, Raft thesis 10.2.1), within
#         bounds. A rejection or a gap brings it back. Until the place of agreement is found, one
#         append at a time is in progress (probing).
from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from idunno.consensus.core.config import RaftConfig
from idunno.consensus.core.messages import AppendResponse
from idunno.consensus.core.terms import Terms


@dataclass(slots=True)
class Progress:
    next: int
    match: int = 0
    # Heartbeats since its last response. They are counted, not timed, so that a pause of this
    # process accuses no follower.
    unanswered: int = 0
    probing: bool = True
    probe_sent: bool = False
    round: int = 0  # the latest of the leader's rounds that it responded to
    silent: bool = False  # it copies the log and promises nothing: no majority counts it
    installing: bool = False  # the log does not hold what it needs any more: it gets a snapshot
    commit_sent: int = 0  # the highest commit index it can have taken from what was sent
    # (last index, bytes) of appends in progress.
    inflight: deque[tuple[int, int]] = field(default_factory=deque)
    inflight_bytes: int = 0
    # For a learner that takes turns (learner_turns.py):
    patient: bool = False  # it expects long pauses
    wanted: int = 0  # a read there waits for this entry
    turn_end: int = 0  # where the log ended at its last turn

    def may_send(self, config: RaftConfig) -> bool:
        if self.installing:
            return False
        if self.probing:
            return not self.probe_sent
        return len(self.inflight) < config.inflight_messages_max and self.inflight_bytes < config.inflight_bytes_max

    def sent(self, last: int, size: int) -> None:
        if self.probing:
            self.probe_sent = True
            return
        self.inflight.append((last, size))
        self.inflight_bytes += size
        self.next = last + 1

    def acknowledged(self, index: int) -> None:
        if index > self.match:
            self.match = index
        if self.probing:
            self._restart(probing=False)
        while self.inflight and self.inflight[0][0] <= self.match:
            self.inflight_bytes -= self.inflight.popleft()[1]
        if self.next <= self.match:
            self.next = self.match + 1

    def installed(self, index: int) -> None:
        """The follower has installed a snapshot, and has the log up to `index`."""
        self.installing = False
        self.acknowledged(index)

    def rejected(self, response: AppendResponse, terms: Terms) -> None:
        """Go back to where the logs may agree. A rejection that is older than what is known does
        nothing."""
        if response.index <= self.match or (self.probing and response.index != self.next - 1):
            return
        hint, _ = terms.last_agreeing(response.hint_index, response.hint_term)
        self._restart(probing=True)
        self.next = max(self.match + 1, min(int(response.index), hint + 1))

    def _restart(self, *, probing: bool) -> None:
        self.probing, self.probe_sent = probing, False
        self.inflight.clear()
        self.inflight_bytes = 0
