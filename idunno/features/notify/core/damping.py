"""Decides when a listed problem opens and closes, so that restarts and flapping send little."""

from __future__ import annotations

from collections.abc import Callable, Set
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.coordinator.api import Attention
from idunno.features.notify.core.outbox import Event, Outbox
from idunno.membership.core.messages import MemberView

OPEN_S: Final = 5
"""Longer than an election."""
RESTART_S: Final = 180
"""Enough to reboot a machine."""
SETTINGS_S: Final = 90
"""Enough to correct a setting, whose command has already told its user that it does not load."""
CLOSE_S: Final = 15
"""With shorter gaps, it is still one problem. Each closing doubles this for the next."""
CLOSE_MAX_S: Final = 960
FLAPS_KEPT_S: Final = 3600
"""A problem that returns later than this is not flapping."""
OPEN_MAX: Final = {"soon": 100, "now": 300}
"""By level: minor problems leave room for urgent ones."""
EVENTS_MAX: Final = 300
"""Unsent events. With the open ones, they must fit into a log entry."""
CAUSED_BY_RESTARTS: Final = ("files-lost", "model-unready", "model-workers", "stream")


class Situation:
    """What a node sees, and for how long that may be part of a restart."""

    def __init__(
        self, members: list[MemberView], voters: Set[str], problems: list[Attention], is_complete: bool, now_ms: int
    ) -> None:
        self.problems = {one.key: one for one in problems}
        self.is_complete = is_complete
        self.may_serve: Callable[[str], bool] = lambda model: True
        self.away = {one.name for one in members if one.state in ("failed", "stopped")}
        # A node without a boot number has not been heard since the cluster started.
        self._crashed = {one.name: one.node for one in members if one.state == "failed" and one.boot >= 0}
        self.quorum_wait_s = 2 * OPEN_S if voters & set(self._crashed.values()) else RESTART_S
        recent = {one.name for one in members if now_ms - one.since_ms < RESTART_S * 1000}
        self._restarting = (recent & self.away).difference(self._crashed)

    def is_over(self, unlisted: Event) -> bool:
        """Whether a problem has ended, and is not merely unknown, as after a gateway's restart."""
        if unlisted.kind == "model-failing" and (self._restarting or not self.may_serve(unlisted.subject)):
            return False
        return self.is_complete and unlisted.node not in self.away

    def wait_s(self, problem: Attention) -> int:
        """How long the problem must be listed before it opens."""
        if problem.kind in ("node-failed", "node-stopped"):
            return OPEN_S if problem.node in self._crashed else RESTART_S
        if problem.kind == "model-settings":
            return SETTINGS_S
        return RESTART_S if problem.kind in CAUSED_BY_RESTARTS and self._restarting else OPEN_S


class _Timer(msgspec.Struct):
    """The recent history of one problem."""

    listed_s: int = 0
    wait_s: int = 0  # it stays when the node is back, whose models have yet to load
    absent_s: int = 0  # open, but not listed
    quiet_s: int = 0  # neither listed nor open
    close_s: int = CLOSE_S


class Damper(msgspec.Struct):
    """The timers of one target. They count ticks, so a frozen process raises no alarm."""

    timers: dict[str, _Timer] = {}
    leaderless_s: int = 0
    waited_s: int = RESTART_S  # to send; the first heartbeat is due at once

    def tick(self, outbox: Outbox, seen: Situation, time: str) -> Outbox:
        """The outbox a second later."""
        opened, unsent = dict(outbox.open), list(outbox.unsent)
        for key in {**seen.problems, **opened, **self.timers}:
            timer = self.timers.setdefault(key, _Timer())
            old, new = opened.get(key), seen.problems.get(key)
            if new is not None:
                timer.listed_s += 1
                timer.absent_s = timer.quiet_s = 0
                timer.wait_s = max(timer.wait_s, seen.wait_s(new))
                is_news = (old.level, new.level) == ("soon", "now") if old else len(opened) < OPEN_MAX[new.level]
                if is_news and timer.listed_s > timer.wait_s:
                    opened[key] = Event(key, new.kind, new.subject, new.node, new.level, new.title, new.command)
                    unsent.append(replace(opened[key], time=time))
            elif old is None:
                timer.quiet_s += 1
                if timer.quiet_s > FLAPS_KEPT_S:
                    del self.timers[key]
                elif timer.quiet_s > CLOSE_S:
                    timer.listed_s = timer.wait_s = 0
            elif seen.is_over(old):
                timer.absent_s += 1
                if timer.absent_s >= timer.close_s:
                    unsent.append(replace(opened.pop(key), state="closed", time=time))
                    self.timers[key] = _Timer(close_s=min(2 * timer.close_s, CLOSE_MAX_S))
        dropped = outbox.dropped + len(unsent[:-EVENTS_MAX])
        return replace(outbox, open=opened, unsent=tuple(unsent[-EVENTS_MAX:]), dropped=dropped)
