# Finds members that respond but do not sync the log, because their disk fails, is full, or hangs.
#
# Rule 1: if four or fewer nodes are present, a response to a client waits for the copies of all of
#         them. So a stalled member must not count as present. For the roster it has failed, like a
#         silent one, until it has the log again.
# Rule 2: a member is stalled when it lacks entries and has synced nothing for STILL_S. A member
#         that is only slow is not stalled.
# Rule 3: the findings hold for one term, because a new leader knows nothing of the others' logs
#         before they have responded. They also end when this node itself pauses, because its own
#         pause says nothing about the others.
from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.ids import Index, NodeId, Term
from idunno.consensus.driver import FollowerView
from idunno.membership.core.events import MemberView

STILL_S: Final = 10.0
"""A disk that is only slow takes less than this. A memory card that syncs a block needs 2 s."""
PAUSE_S: Final = 3.0
"""A longer interval between two polls means that this node was not the leader, or stalled."""


class _Seen(msgspec.Struct):
    match: Index
    moved_s: float  # the last time when it synced something, or lacked nothing
    wanted: Index  # the entry that it has to sync before it counts as back; 0 when it has done so


class StalledFollowers:
    """Marks stalled members as failed. Call `view` twice a second."""

    def __init__(
        self,
        view: Callable[[], list[MemberView]],
        followers: Callable[[], Mapping[NodeId, FollowerView]],
        log: Callable[[], tuple[Term, Index]],
        now_s: Callable[[], float],
    ) -> None:
        """`view`: the members as they are known otherwise. `followers`: empty if this node does not
        lead. `log`: the term, and the index up to which the log is committed."""
        self._view, self._followers, self._log, self._now_s = view, followers, log, now_s
        self._term, self._polled_s = Term(0), 0.0
        self._seen: dict[NodeId, _Seen] = {}

    def view(self) -> list[MemberView]:
        members, followers, (term, commit) = self._view(), self._followers(), self._log()
        now_s = self._now_s()
        if term != self._term or now_s - self._polled_s > PAUSE_S:
            self._seen = {}
        self._term, self._polled_s = term, now_s
        return [self._judge(member, followers.get(member.node), commit) for member in members]

    def _judge(self, member: MemberView, follower: FollowerView | None, commit: Index) -> MemberView:
        if follower is None or member.state != "active":
            self._seen.pop(member.node, None)
            return member
        seen = self._seen.get(member.node)
        if seen is None:
            self._seen[member.node] = _Seen(follower.match, self._now_s(), Index(commit - follower.deferred))
            return member
        if follower.match != seen.match or follower.match >= commit:
            seen.match, seen.moved_s = follower.match, self._now_s()
        if self._now_s() - seen.moved_s >= STILL_S:
            seen.wanted = commit
            reason = (
                f"it responds, but has not synced the log for {STILL_S:.0f} s: its disk or its link is at fault"
                if not follower.installing
                else "it responds, and is receiving a snapshot: it was away for long, or is new"
            )
            return replace(member, state="failed", reason=reason)
        if follower.match >= seen.wanted:
            seen.wanted = Index(0)
        # A member that has yet to catch up is "suspicious", which changes nothing in the roster: a
        # present one stays present, and one that comes back is not present yet.
        return replace(member, state="suspicious", reason="it has yet to sync the log") if seen.wanted else member
