"""Which node a holder fills as its secondary. It is pure, like roles.py."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from idunno.base.ids import NodeId

ROUND_TRIP_MAX_S: Final = 0.010
"""Each write waits for a round trip."""
BACK_OFF_S: Final = 2.0
BACK_OFF_MAX_S: Final = 300.0
"""Each attempt sends the whole volume, and may delay the app's writes once."""


class Candidate(NamedTuple):
    """Another present worker that could run the model's versions."""

    node: NodeId
    name: str
    is_in_other_zone: bool = False
    is_paused: bool = False
    volumes: int = 0  # that it holds, or is the secondary of
    round_trip_s: float = 0.0  # the least of several; 0: not known yet
    is_leader: bool = False  # its loss would delay writes by an election too


class Choice(NamedTuple):
    node: NodeId | None
    why_none: str = ""
    is_obstructed: bool = False  # as in ReportSecondary


class _Failure(NamedTuple):
    why: str
    pause_s: float
    ends_s: float


class Chooser:
    """It remembers who has failed for one volume. A node that lacks room, or turns out to be too
    far away, refuses the stream, and so fails too."""

    def __init__(self) -> None:
        self._failures: dict[NodeId, _Failure] = {}

    def on_failed(self, node: NodeId, why: str, now_s: float) -> None:
        """The pause doubles with each failure, and begins again after a long time without one."""
        self._failures = {one: last for one, last in self._failures.items() if now_s < last.ends_s + BACK_OFF_MAX_S}
        last = self._failures.get(node)
        pause_s = BACK_OFF_S if last is None else min(2 * last.pause_s, BACK_OFF_MAX_S)
        self._failures[node] = _Failure(why, pause_s, now_s + pause_s)

    def choose(self, candidates: Sequence[Candidate], now_s: float, target: NodeId | None = None) -> Choice:
        """`target`: that of a planned move, which comes first."""
        if not candidates:
            return Choice(None, "no other worker can run it: add one, or see `idunno members`", is_obstructed=True)
        near = [one for one in candidates if one.round_trip_s <= ROUND_TRIP_MAX_S]
        if not near:
            nearest = min(candidates, key=lambda one: one.round_trip_s)
            why = (
                f"the nearest other worker, {nearest.name}, is {nearest.round_trip_s * 1e3:.0f} ms away: "
                f"add one within {ROUND_TRIP_MAX_S * 1e3:.0f} ms"
            )
            return Choice(None, why, is_obstructed=True)
        if ready := [one for one in near if one.node not in self._failures or now_s >= self._failures[one.node].ends_s]:
            return Choice(min(ready, key=lambda one: self._rank(one, target)).node)
        failure = min((self._failures[one.node] for one in near), key=lambda failure: failure.ends_s)
        return Choice(None, failure.why, is_obstructed=failure.pause_s > BACK_OFF_S)

    def _rank(self, one: Candidate, target: NodeId | None) -> tuple[bool, float, bool, bool, bool, int, str]:
        pause_s = self._failures[one.node].pause_s if one.node in self._failures else 0.0
        return (
            one.node != target,
            pause_s,
            one.is_paused,
            not one.is_in_other_zone,
            one.is_leader,
            one.volumes,
            one.name,
        )
