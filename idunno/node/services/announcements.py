# Prints the address of a foreground node, and what it is waiting for.
#
# Rule: a state is printed once, and only if it lasts for more than a moment.
from __future__ import annotations

import asyncio
import contextlib
import select
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from idunno.base.errors import WHEN_LOST
from idunno.base.ids import NodeId
from idunno.base.tasks import until_beat_s

if TYPE_CHECKING:
    from idunno.consensus.driver import RaftDriver
    from idunno.membership.detector import Membership
    from idunno.node.members.known_members import MemberDirectory

POLL_S: Final = 0.5
LASTS_S: Final = 3.0
"""A state is printed after this time. An election or a joint start takes less."""
NAMES_MAX: Final = 8

Say = Callable[[str], None]


def to_terminal(text: str) -> None:
    """Write to standard error, because standard output is for results.

    A node does not end when its terminal does, and does not wait for a halted one (Ctrl-S). The
    text is lost then.
    """
    with contextlib.suppress(OSError):
        if select.select([], [sys.stderr], [], 0)[1]:
            sys.stderr.write(f"{text}\n")
            sys.stderr.flush()


def silent(_: str) -> None:
    """Print nothing. This is for a background node, whose log has more detail."""


def stopping(name: str) -> str:
    return (
        f"node {name} is stopping: it finishes its requests, finishes or returns its tasks, and stops its apps; "
        "press Ctrl-C again to exit immediately"
    )


def stopped(name: str) -> str:
    return f"node {name} has stopped; its data and its membership are kept"


def waits_for(me: NodeId, driver: RaftDriver, known: MemberDirectory, membership: Membership) -> str:
    """The reason why this node cannot serve clients yet; "" when it can."""
    if driver.problem:
        return f"it does not take part in consensus: {driver.problem}"
    leader = driver.leader
    if leader is not None:
        return "" if known.is_caught_up else f"it is catching up with {known.name(leader)}"
    here = {view.node for view in membership.view() if view.state == "active"} | {me}
    voters = [member for member in known.members() if member.voter]
    away = [f"{member.name} ({member.address})" for member in voters if member.node not in here]
    if 2 * (len(voters) - len(away)) > len(voters):
        return "the voters are electing a scheduler"
    shown = ", ".join(away[:NAMES_MAX]) + (f" and {len(away) - NAMES_MAX} more" if len(away) > NAMES_MAX else "")
    return f"{len(voters) // 2 + 1} of {len(voters)} voters are needed, and {shown} cannot be reached; {WHEN_LOST}"


class Announcements:
    """Decides which of a node's states are printed."""

    def __init__(self) -> None:
        self._told: str | None = None
        self._state, self._since_s = "", 0.0

    def heard(self, state: str, now_s: float) -> str | None:
        """Returns the text to print now, or None. `state` is what the node waits for."""
        if state != self._state:
            self._state, self._since_s = state, now_s
        if state == self._told or (state and now_s - self._since_s < LASTS_S):
            return None
        self._told = state
        return f"is waiting: {state}" if state else "is ready"


async def announce(name: str, address: str, cluster: str, waits: Callable[[], str], say: Say) -> None:
    """Print where the node is, when it is ready, and what it waits for, until cancelled."""
    if say is silent:
        return
    say(f"node {name} is running at {address}, member of cluster {cluster[:8]}; Ctrl-C stops it")
    news, loop = Announcements(), asyncio.get_running_loop()
    while True:
        if text := news.heard(waits(), loop.time()):
            say(f"node {name} {text}")
        await asyncio.sleep(until_beat_s(POLL_S))
