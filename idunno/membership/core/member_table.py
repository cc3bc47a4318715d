# This node's view of all members. Every change of a member's state goes through here.
#
# Rule 1: only `become` changes a state, along the table of states.py. It also updates everything
#         that is derived from the state: the ring, the sets of living and of absent members,
#         deadlines, news, the digest.
# Rule 2: no operation takes time in proportion to the number of members, except the whole list and
#         the view.
# Rule 3: everything that is kept is bounded: records by members_max, news and deadlines by the
#         records, accusers by three, tombstones of removed members by FORGOTTEN_MAX.
from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final

from idunno.base.ids import NodeId
from idunno.membership.core.config import SwimConfig
from idunno.membership.core.events import Changed, MemberView, Output, Self
from idunno.membership.core.gossip import News, Pool
from idunno.membership.core.local_health import suspicion_ms
from idunno.membership.core.member import Member, mark_of
from idunno.membership.core.messages import ACCUSERS_MAX, Rumor, State
from idunno.membership.core.ring import Ring
from idunno.membership.core.states import AWAY, LIFE, Version

FORGOTTEN_MAX: Final = 1_024
FORGOTTEN_MS: Final = 60_000
"""How long a removed member's tombstone stands. Rumours live for seconds, and the roster refuses
the member for ever."""


class Book:
    """`allowed` says which nodes may be members (the roster). Statements about others are
    ignored."""

    def __init__(self, me: Self, config: SwimConfig, allowed: Callable[[NodeId], bool]) -> None:
        self.me, self._config, self._allowed = me, config, allowed
        self.incarnation = 0
        self.state = State.ACTIVE  # this node's own: or STOPPED, LEFT once announced
        self.members: dict[NodeId, Member] = {}  # all others
        self.counters: Counter[str] = Counter()
        self.news, self.ring = News(), Ring(me.node)
        # Members that get gossip; members that may come back.
        self.alive, self.away = Pool(), Pool()
        # Members that were never heard, in the order in which they are greeted.
        self.unknown: dict[NodeId, None] = {}
        self.digest = mark_of(me.node, (me.boot, 0), State.ACTIVE)
        self.changed_ms = 0  # when the digest last changed
        self.watched_stale = True  # a member entered or left the ring, or changed its state in it
        # A member is not Active any more: its neighbours may have fallen with it.
        self.someone_fell = False
        # A heap; entries that no longer hold are skipped.
        self._deadlines: list[tuple[int, NodeId]] = []
        self._forgotten: dict[NodeId, int] = {}

    # -- reading -----------------------------------------------------------------------------------

    def views(self, clocks: Mapping[NodeId, str]) -> list[MemberView]:
        """`clocks`: what is wrong with members' clocks."""
        return [member.view(clocks.get(member.node, "")) for member in self.members.values()]

    def own_rumor(self) -> Rumor:
        me = self.me
        return Rumor(me.node, me.boot, self.incarnation, self.state, me.name, me.address)

    def rumors(self) -> list[Rumor]:
        """Everything that is told of the others."""
        return [rumor for member in self.members.values() if (rumor := member.rumor()) is not None]

    def name(self, node: NodeId) -> str:
        if node == self.me.node:
            return self.me.name
        member = self.members.get(node)
        return member.name if member is not None else node

    def may_accuse(self, accuser: NodeId) -> bool:
        """The accusation of a dead member, or of one that is cut off, does not count: from where it
        is, all look dead."""
        if not self._allowed(accuser):
            return False
        member = self.members.get(accuser)
        return member is None or member.state in (State.ACTIVE, State.SUSPICIOUS, State.UNKNOWN)

    def may_be_member(self, node: NodeId, now_ms: int) -> bool:
        until = self._forgotten.get(node)
        if until is not None:
            if now_ms < until:
                return False
            del self._forgotten[node]
        return self._allowed(node)

    def due_ms(self) -> int | None:
        """When the next suspect fails or the next failed member is deleted."""
        while self._deadlines:
            at_ms, node = self._deadlines[0]
            member = self.members.get(node)
            if member is not None and member.deadline_ms == at_ms:
                return at_ms
            heapq.heappop(self._deadlines)
        return None

    # -- writing -----------------------------------------------------------------------------------

    def record(self, node: NodeId, name: str, address: str, now_ms: int) -> Member | None:
        """The member's record, made if it is new. None: there is no room."""
        member = self.members.get(node)
        if member is None:
            if len(self.members) >= self._config.members_max:
                self.counters["no-room"] += 1
                return None
            member = self.members[node] = Member(node, name, address, now_ms)
            self.unknown[node] = None
        return member

    def become(
        self,
        member: Member,
        state: State,
        version: Version,
        reason: str,
        now_ms: int,
        out: list[Output],
        *,
        accuser: NodeId | None = None,
        restarted: bool = False,
        tell: bool = True,
    ) -> None:
        """Change a member's state. This is the only place that does. `tell`: the change is news to
        others as well."""
        old = member.state
        if old is not state and state not in LIFE[old]:
            raise AssertionError(f"{member.name} cannot go from {old.value} to {state.value}: {reason}")
        # This begins a new trial.
        if old is not state or (state is State.SUSPICIOUS and version != member.version):
            member.since_ms, member.reason = now_ms, reason
            member.given_ms = member.not_before_ms = 0
        member.state, member.version = state, version
        if old is not state:
            self.watched_stale = True
            self.someone_fell |= old is State.ACTIVE
        if state is not State.SUSPICIOUS:
            member.accusers = ()
        self._keep_sets(member, now_ms)
        self._mark(member, now_ms)
        # Deletion is each node's own; it changes nothing that others or users see.
        if state is State.DELETED:
            return
        if tell:
            self._spread(member)
        if old is not state or restarted:
            self.counters[f"became-{state.value}"] += 1
            out.append(Changed(member.view(), old, state, reason, accuser, restarted))

    def accuse_too(self, member: Member, accusers: tuple[NodeId, ...], now_ms: int) -> None:
        """There are more accusers of a suspect. Those that found it silent themselves shorten its
        time."""
        agreed = tuple(dict.fromkeys((*member.accusers, *accusers)))[:ACCUSERS_MAX]
        if agreed != member.accusers:
            member.accusers = agreed
            self._set_suspect_deadline(member, now_ms)
            self._spread(member)

    def refute(self, incarnation: int, now_ms: int) -> None:
        """This node lives, and says so under a new incarnation."""
        self.digest ^= mark_of(self.me.node, (self.me.boot, self.incarnation), self.state)
        self.incarnation = incarnation
        self.digest ^= mark_of(self.me.node, (self.me.boot, self.incarnation), self.state)
        self.changed_ms = now_ms
        self.news.add(self.own_rumor())

    def give_time(self, late_ms: int, now_ms: int) -> None:
        """This process was held up. Suspects get the time back, and messages that came in the
        meantime are read first."""
        # A member may have several entries, and most of them are void.
        for node in dict.fromkeys(node for _, node in self._deadlines):
            member = self.members.get(node)
            if member is not None and member.state is State.SUSPICIOUS and member.deadline_ms is not None:
                # This is kept beside the deadline, because another accuser sets the deadline again,
                # and must not take the time away again.
                member.given_ms += late_ms
                member.not_before_ms = now_ms + self._config.late_ms
                self._set_suspect_deadline(member, now_ms)

    def recant(self, now_ms: int) -> None:
        """This node counts as dead, so from where it was all others looked dead. Its accusations
        are not passed on."""
        for node in dict.fromkeys(node for _, node in self._deadlines):
            member = self.members.get(node)
            if member is not None and member.state in (State.SUSPICIOUS, State.FAILED):
                self.news.discard(node)
        self.give_time(self._config.t_fail_lone_ms, now_ms)

    def expired(self, now_ms: int) -> list[Member]:
        """The members whose deadline has passed. A suspect is looked at twice, because a refutation
        may lie in the socket unread."""
        found = []
        while (due := self.due_ms()) is not None and due <= now_ms:
            member = self.members[self._deadlines[0][1]]
            if member.state is State.SUSPICIOUS and not member.looked:
                self._set_deadline(member, now_ms + self._config.look_ms)
                member.looked = True
            else:
                member.deadline_ms = None
                found.append(member)
        return found

    def forget(self, node: NodeId, now_ms: int) -> bool:
        """The member was removed from the roster. Returns False if it was not known."""
        member = self.members.pop(node, None)
        if member is None:
            return False
        self.digest ^= member.mark
        self.changed_ms = now_ms
        self.unknown.pop(node, None)
        self.alive.keep(node, False)
        self.away.keep(node, False)
        self.news.discard(node)
        self.ring.discard(node)
        self.watched_stale = True
        self._forgotten[node] = now_ms + FORGOTTEN_MS
        if len(self._forgotten) > FORGOTTEN_MAX:
            del self._forgotten[next(iter(self._forgotten))]
        return True

    def expect(self, node: NodeId) -> None:
        """The roster names the member (again)."""
        self._forgotten.pop(node, None)

    # -- what follows from a state -----------------------------------------------------------------

    def _keep_sets(self, member: Member, now_ms: int) -> None:
        node, state = member.node, member.state
        self.unknown.pop(node, None)
        self.alive.keep(node, state in (State.ACTIVE, State.SUSPICIOUS))
        self.away.keep(node, state in AWAY)
        if state is State.DELETED:
            self.ring.discard(node)
        else:
            self.ring.add(node)
        if state is State.SUSPICIOUS:
            self._set_suspect_deadline(member, now_ms)
        elif state is State.FAILED:
            self._set_deadline(member, now_ms + self._config.t_delete_ms)
        else:
            member.deadline_ms = None

    def _set_suspect_deadline(self, member: Member, now_ms: int) -> None:
        config = self._config
        wait = suspicion_ms(
            config.t_fail_ms, config.t_fail_lone_ms, max(0, len(member.accusers) - 1), config.confirmations
        )
        if self.me.node not in member.accusers:
            wait += config.bystander_ms
        self._set_deadline(member, max(now_ms, member.not_before_ms, member.since_ms + wait + member.given_ms))

    def _set_deadline(self, member: Member, at_ms: int) -> None:
        member.looked = False
        if member.deadline_ms == at_ms:
            return
        member.deadline_ms = at_ms
        heapq.heappush(self._deadlines, (at_ms, member.node))
        if len(self._deadlines) > 2 * len(self.members) + 64:
            kept = [(m.deadline_ms, m.node) for m in self.members.values() if m.deadline_ms is not None]
            heapq.heapify(kept)
            self._deadlines = kept

    def _mark(self, member: Member, now_ms: int) -> None:
        mark = mark_of(member.node, member.version, member.state)
        if mark != member.mark:
            self.digest ^= member.mark ^ mark
            member.mark = mark
            self.changed_ms = now_ms

    def _spread(self, member: Member) -> None:
        rumor = member.rumor()
        if rumor is not None:
            self.news.add(rumor)
