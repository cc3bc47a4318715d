# Provides the timestamps of this node's commands, and reports clock problems.
#
# Rule: coordinator/clock.py decides which clocks to trust. This file reads the clocks.
from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from idunno.base.tasks import until_beat_s
from idunno.base.times import iso_time
from idunno.coordinator.clock import NEVER_SET_MS, ClusterClock
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.membership.core.clocks import SKEW_TO_TELL_MS, how_long
from idunno.membership.detector import Membership

if TYPE_CHECKING:
    from idunno.node.members.known_members import MemberDirectory
    from idunno.node.platform import Platform

log = logging.getLogger("idunno.node")

POLL_S: Final = 1.0
AHEAD_REPORTED_MS: Final = 600_000
"""A larger difference is reported. A smaller one disappears within hours, because the cluster's
time runs slower until then."""


class Clocks:
    """The cluster's time as this node knows it. Without a steady clock, it uses the loop's."""

    def __init__(
        self, machine: ClusterStateMachine, membership: Membership, known: MemberDirectory, platform: Platform
    ) -> None:
        self._machine, self._membership, self._known = machine, membership, known
        self._wall_ms, self._steady = platform.now_ms, platform.steady_ms
        self._clock = ClusterClock()
        self._own_ms: int | None = None  # this machine's clock minus the steady one, at the last poll

    def now_ms(self) -> int:
        """The cluster's time, for the stamp of a command."""
        steady_ms = self._steady_ms()
        if self._clock.shows(steady_ms) is None:
            self.poll()
        return self._clock.now_ms(self._machine.now_ms, steady_ms)

    async def watch(self, slowdown: int = 1) -> None:
        while True:
            self.poll()
            await asyncio.sleep(until_beat_s(slowdown * POLL_S))

    def poll(self) -> None:
        clocks, steady_ms = self._membership.clocks(), self._steady_ms()
        own_ms, self._own_ms = self._own_ms, clocks[0] - steady_ms
        if own_ms is not None and abs(set_ms := self._own_ms - own_ms) > SKEW_TO_TELL_MS:
            log.warning("the clock of this machine was set", extra={"by": _signed(set_ms), "now": iso_time(clocks[0])})
        if change_ms := self._clock.observe(clocks, len(self._known.members()), steady_ms):
            log.warning("the cluster's time follows the nodes' clocks", extra={"by": _signed(change_ms)})
        self._clock.now_ms(self._machine.now_ms, steady_ms)  # it may have been set back

    def problem(self) -> str:
        """The problem with the cluster's time; "" when there is none."""
        own_ms = self._wall_ms()
        if self.shown_ms() is None and own_ms < NEVER_SET_MS:
            return f"no node's clock is set, and this one's shows {iso_time(own_ms)}: enable NTP"
        set_ms = (self.shown_ms() or 0) - self.now_ms()
        if set_ms > AHEAD_REPORTED_MS:
            return (
                f"the nodes' clocks were set {how_long(set_ms)} ahead; the cluster's time follows "
                "them if that lasts for a minute: if the clocks are wrong, enable NTP"
            )
        ahead_ms = self.ahead_ms()
        if ahead_ms <= AHEAD_REPORTED_MS:
            return ""
        return (
            f"the cluster's time is {how_long(ahead_ms)} ahead of the nodes' clocks, because "
            "clocks were wrong; when they are right again, `idunno clock --fix` sets it back"
        )

    def shown_ms(self) -> int | None:
        """The time that the nodes' clocks show. None while that is not known."""
        return self._clock.shows(self._steady_ms())

    def ahead_ms(self) -> int:
        """By how much the cluster's time is ahead of that."""
        shown_ms = self.shown_ms()
        return self._machine.now_ms - shown_ms if shown_ms is not None else 0

    def _steady_ms(self) -> int:
        return self._steady() if self._steady is not None else int(asyncio.get_running_loop().time() * 1000)


def _signed(ms: int) -> str:
    return f"{how_long(abs(ms))} {'forward' if ms > 0 else 'back'}"
