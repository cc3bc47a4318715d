# The settings of consensus, each with its unit and reason.
from __future__ import annotations

from dataclasses import dataclass, replace

from idunno.base.errors import InvalidArgument


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfig:
    heartbeat_ms: int = 150
    """Six to thirteen heartbeats fit an election timeout, so several may be lost."""
    rest_after_heartbeats: int = 20
    """After so many without a new entry, a leader leaves out every second heartbeat while all
    followers respond. Heartbeats are half of what an idle leader does."""
    election_timeout_ms: int = 1_000
    """The shortest silence of a leader that starts an election, and the longest time that a leader
    goes on without a majority. Python's pauses and a slow disk sync stay well below it. A dead
    process is noticed sooner, by its closed connection."""
    election_spread_ms: int = 1_000
    """The range of the random time that is added to each timeout. It is as wide as the timeout
    itself, so split votes stay rare (Raft thesis, 9.4)."""
    lost_leader_spread_ms: int = 100
    """The range of the random delay after the leader's connection closed: twenty times a LAN round
    trip with a disk sync."""
    commit_notice_ms: int = 10
    """How long followers may lag in hearing of a commit when no append carries it. A read on a
    follower does not wait for that, because the round for its index tells the nodes that have yet
    to hear. This is longer than the time to the next append of a busy leader."""
    read_wait_ms: int = 5
    """A read asks no more voters than make a majority. If these are silent for so long, it asks
    all. That is several round trips of a LAN, and a small part of what a user notices."""
    inflight_bytes_max: int = 1024 * 1024
    """How much may be appended to one follower and not acknowledged: 8 ms of a gigabit link, more
    than its round trip with a disk sync."""
    inflight_messages_max: int = 64
    """The same in messages. It bounds what a lost connection makes us send again."""
    inflight_small_max: int = 2
    """With so many appends in progress to a follower, a further one waits until it has gathered
    `gather_bytes`, or until one of them is acknowledged. Many small messages cost a busy leader
    more than the entries in them. It is two, because one is synced while one travels."""
    gather_bytes: int = 64 * 1024
    """See inflight_small_max. A message of this size costs more for its bytes than for being a
    message."""
    proposals_max: int = 10_000
    """How many proposals may wait at the leader, and how many reads. It is ten times what a busy
    cluster has in progress."""
    persists_max: int = 1_024
    """How many promises may wait for a disk that does not respond. Further messages that need one
    are dropped, as if they were lost."""
    segment_bytes: int = 16 * 1024 * 1024
    """The size of one file of the log. It is so large that making one (a few ms) is rare, and so
    small that a new node has spent little."""
    apply_slice_ms: int = 5
    """Apply for so long, then let other tasks run. It is a fraction of a heartbeat."""
    apply_wait_ms: int = 20
    """How long a follower leaves committed entries that no caller there waits for: ten entries of a
    single busy caller."""

    snapshot_slice_ms: int = 2
    """Encode a snapshot for so long, then leave the loop to others for `snapshot_rest` times as
    long. Nodes take their snapshots at about the same time, so a caller feels the slices of
    each."""
    snapshot_rest: int = 4
    """This takes a fifth of the loop. A million files take half a minute, in which a busy cluster
    writes three snapshots' worth of log."""
    snapshot_entries: int = 50_000
    """So many entries applied since the last snapshot make the next one due. A restart applies as
    many again."""
    snapshot_apply_ms: int = 1000
    """The same in the CPU time of applying them, which a restart would need again. Entries differ
    in cost, and machines in speed."""
    snapshot_bytes: int = 256 * 1024 * 1024
    """The same in bytes of log. These are about as many entries of the largest small files, and a
    restart reads them in a second."""
    keep_entries: int = 10_000
    """How many entries that a snapshot covers stay in the log, for followers that lag a little.
    They are seconds of a busy cluster."""
    keep_bytes: int = 16 * 1024 * 1024
    """The same in bytes. To send more entries than that would cost more than to send a snapshot."""

    @property
    def silent_heartbeats_max(self) -> int:
        """How many heartbeats a voter may leave unanswered and still count for the leader. The next
        heartbeat but one is due within an election timeout."""
        return self.election_timeout_ms // self.heartbeat_ms - 1

    @property
    def election_ms_max(self) -> int:
        """The longest silence after which a follower stands for election."""
        return self.election_timeout_ms + self.election_spread_ms

    def slowed(self, factor: int) -> RaftConfig:
        """With elections that many times later. Heartbeats stay, since others may not be slowed."""
        return replace(
            self,
            election_timeout_ms=factor * self.election_timeout_ms,
            election_spread_ms=factor * self.election_spread_ms,
            lost_leader_spread_ms=factor * self.lost_leader_spread_ms,
        )

    def __post_init__(self) -> None:
        if self.heartbeat_ms < 1 or self.election_timeout_ms < 3 * self.heartbeat_ms:
            raise InvalidArgument(
                f"election_timeout_ms={self.election_timeout_ms} is too short for "
                f"heartbeat_ms={self.heartbeat_ms}: it must be at least {3 * self.heartbeat_ms}, "
                "so that two heartbeats may be lost"
            )
        if min(self.snapshot_entries, self.snapshot_bytes) < 1 or min(self.keep_entries, self.keep_bytes) < 0:
            raise InvalidArgument("snapshot_entries and snapshot_bytes must be at least 1, keep_* at least 0")
        if self.election_spread_ms < 1 or self.lost_leader_spread_ms < 1:
            raise InvalidArgument(
                "election_spread_ms and lost_leader_spread_ms must be at least 1: equal timeouts split votes"
            )
