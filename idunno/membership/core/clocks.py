# Finds members whose wall clock is wrong, and by how much.
#
# Rule 1: of three clocks or more, those in the middle are right. Of two, it is not known which one
#         is.
from __future__ import annotations

from collections.abc import Iterable, Mapping
from statistics import median_low
from typing import Final

from idunno.base.ids import NodeId
from idunno.membership.core.member import Member
from idunno.membership.core.messages import State

SKEW_TO_TELL_MS: Final = 1_000
RECENT_MS: Final = 10_000
"""Older responses are ignored. Neighbours are asked twice a second, the others in turns."""


def recent_clocks(members: Iterable[Member], now_ms: int) -> list[int]:
    """What the wall clocks of living members show now, for those that responded to a probe lately.
    `now_ms`: the detector's time."""
    return [
        member.clock_ms + now_ms
        for member in members
        if member.clock_ms is not None and member.state is State.ACTIVE and now_ms - member.clock_seen_ms <= RECENT_MS
    ]


def clock_problems(me: NodeId, clocks: Mapping[NodeId, int]) -> dict[NodeId, str]:
    """What is wrong with the clocks that differ. `clocks`: what each clock shows at one moment,
    this node's among them."""
    others_agree = len(clocks) > 2
    if me not in clocks:
        return {}
    right = median_low(clocks.values()) if others_agree else clocks[me]
    whose, what = ("the others'", "set it") if others_agree else ("this node's", "set both")
    return {
        node: f"its clock is {how_long(abs(clock - right))} {'ahead of' if clock > right else 'behind'} {whose}; {what} by NTP"
        for node, clock in clocks.items()
        if abs(clock - right) > SKEW_TO_TELL_MS
    }


def how_long(ms: int) -> str:
    """A duration for display: 3.0 s, 5.0 min, 8.0 h, 3,650 days."""
    for unit_ms, unit, most in ((1_000, "s", 120), (60_000, "min", 120), (3_600_000, "h", 48)):
        if ms < most * unit_ms:
            return f"{ms / unit_ms:.1f} {unit}"
    return f"{round(ms / 86_400_000):,} days"
