# Detects failed members sooner than the failure detector can from their silence.
#
# Rule 1: the detector needs about a second of silence, and until then every reply waits for a copy
#         on a dead node. The leader writes two stronger signals into the roster at once:
#         - a connection to the member's address is refused, so its process has exited;
#         - the detector suspects a deposed leader, from which a majority of the voters has not
#           heard for an election timeout.
# Rule 2: both are about one process (boot) and about the present. They hold for HOLDS_S, and by
#         then the detector has its verdict. If they were wrong (the address went to another
#         machine, the leader thaws), the detector's verdict counts again after that.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.ids import NodeId
from idunno.membership.core.events import MemberView

HOLDS_S: Final = 5.0
"""This is more than twice the time in which the detector finds a dead node."""


class _Evidence(msgspec.Struct, frozen=True):
    boot: int
    until_s: float
    states: tuple[str, ...]  # the states of the detector in which this counts
    reason: str


class EarlyFailureDetector:
    """Adds early failures to the members that the detector's `view` returns."""

    def __init__(self, view: Callable[[], list[MemberView]], now_s: Callable[[], float], slowdown: int = 1) -> None:
        self._holds_s = slowdown * HOLDS_S
        self._detector, self._now_s = view, now_s
        self._evidence: dict[NodeId, _Evidence] = {}  # at most one for each member

    def refused(self, node: NodeId) -> bool:
        """Note that a connection to this member was refused. Returns whether that is new."""
        reason = "its process has ended: nothing listens at its address any more"
        return self._keep(node, ("active", "suspicious"), reason)

    def deposed(self, node: NodeId) -> None:
        """Note that the voters replaced this leader, because a majority did not hear from it."""
        self._keep(node, ("suspicious",), "neither the voters nor the failure detector hear from it")

    def connected(self, node: NodeId) -> None:
        """Forget what was noted about this member, because it listens."""
        self._evidence.pop(node, None)

    def view(self) -> list[MemberView]:
        """The detector's view, with the members that are gone marked as failed."""
        members = self._detector()
        return [self._judge(member) for member in members] if self._evidence else members

    def _keep(self, node: NodeId, states: tuple[str, ...], reason: str) -> bool:
        for member in self._detector():
            if member.node == node and member.state in ("active", "suspicious"):
                known = self._evidence.get(node)
                self._evidence[node] = _Evidence(member.boot, self._now_s() + self._holds_s, states, reason)
                return known is None or (known.boot, known.reason) != (member.boot, reason)
        return False

    def _judge(self, member: MemberView) -> MemberView:
        evidence = self._evidence.get(member.node)
        if evidence is None:
            return member
        if member.boot != evidence.boot or self._now_s() > evidence.until_s:
            del self._evidence[member.node]
            return member
        return replace(member, state="failed", reason=evidence.reason) if member.state in evidence.states else member
