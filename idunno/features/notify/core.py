"""When a problem opens and closes, and the messages that say so (decision 86)."""

import re
from collections.abc import Iterator, Sequence, Set
from contextlib import suppress
from itertools import accumulate
from typing import Final
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line
from idunno.coordinator.api import Attention
from idunno.coordinator.state_machine.state.secrets import SecretRecord, SecretTable
from idunno.membership.core.messages import MemberView

OPEN_S: Final = 5
RESTART_S: Final = 180  # enough to reboot a machine
CLOSE_S: Final = 15
CLOSE_MAX_S: Final = 960
FLAPS_KEPT_S: Final = 3600
OPEN_MAX: Final = {"soon": 100, "now": 300}  # minor problems leave room for urgent ones
EVENTS_MAX: Final = 300  # unsent; with the open ones, they must fit into a log entry
FAILURES_LISTED: Final = 3
CAUSED_BY_RESTARTS: Final = ("files-lost", "model-unready", "model-workers", "stream")
URL_MAX: Final = 4096
TEXT_MAX: Final = 1700  # Discord refuses more than 2,000 characters
_LINES: Final = {"open": "PROBLEM: {0.title}. Run: {0.command}", "closed": "RESOLVED: {0.title}", "test": "{0.title}"}
_WITHOUT_MARKUP: Final = str.maketrans({"`": "'", "<": "(", ">": ")", "@": "(at)", "&": "+"})


class Event(msgspec.Struct, frozen=True):
    key: str
    kind: str
    subject: str
    node: str
    level: str
    title: str
    command: str
    state: str = "open"  # open | closed | test
    time: str = ""


QUORUM: Final = Event("no-quorum//", "no-quorum", "", "", "now", "A node cannot reach a quorum", "idunno status")
TEST: Final = Event("test//", "test", "", "", "soon", "This is a test message.", "", "test")


class Outbox(msgspec.Struct, frozen=True):
    """The replicated state of a target."""

    open: dict[str, Event] = {}
    unsent: tuple[Event, ...] = ()
    dropped: int = 0
    delivered: str = ""
    error: str = ""
    failures: int = 0  # in a row

    def after_attempt(self, error: str, time: str) -> "Outbox":
        if error:
            return replace(self, error=error, failures=self.failures + 1)
        return replace(self, delivered=time, error="", failures=0)


def outbox_of(target: SecretRecord) -> Outbox:
    return msgspec.json.decode(target.outbox or b"{}", type=Outbox)


def failing_targets(secrets: SecretTable) -> Iterator[Attention]:
    if names := [name for name, one in secrets.targets().items() if outbox_of(one).failures >= FAILURES_LISTED]:
        title = f"Notifications to {', '.join(names)} fail"
        yield Attention("soon", title, "They are retried every minute.", "idunno notify ls", kind="notification")


class Situation:
    """What a node sees, and for how long that may be part of a restart."""

    def __init__(
        self, members: list[MemberView], voters: Set[str], problems: list[Attention], is_complete: bool, now_ms: int
    ) -> None:
        self.problems, self.is_complete = {one.key: one for one in problems}, is_complete
        self.away = {one.name for one in members if one.state in ("failed", "stopped")}
        # A node without a boot number has not been heard since the cluster started.
        self._crashed = {one.name: one.node for one in members if one.state == "failed" and one.boot >= 0}
        self.quorum_wait_s = 2 * OPEN_S if voters & set(self._crashed.values()) else RESTART_S
        recent = {one.name for one in members if now_ms - one.since_ms < RESTART_S * 1000}
        self._restarting = (recent & self.away).difference(self._crashed)

    def wait_s(self, problem: Attention) -> int:
        if problem.kind in ("node-failed", "node-stopped"):
            return OPEN_S if problem.node in self._crashed else RESTART_S
        return RESTART_S if problem.kind in CAUSED_BY_RESTARTS and self._restarting else OPEN_S


class _Timer(msgspec.Struct):
    listed_s: int = 0
    wait_s: int = 0  # it stays when the node is back, whose models have yet to load
    absent_s: int = 0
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
            timer, old = self.timers.setdefault(key, _Timer()), opened.get(key)
            if (new := seen.problems.get(key)) is not None:
                timer.listed_s, timer.absent_s, timer.quiet_s = timer.listed_s + 1, 0, 0
                timer.wait_s = max(timer.wait_s, seen.wait_s(new))
                is_news = (old.level, new.level) == ("soon", "now") if old else len(opened) < OPEN_MAX[new.level]
                if is_news and timer.listed_s > timer.wait_s:
                    opened[key] = Event(key, new.kind, new.subject, new.node, new.level, new.title, new.command)
                    unsent.append(replace(opened[key], time=time))
            elif old is None:
                timer.quiet_s += 1
                if timer.quiet_s > FLAPS_KEPT_S:
                    del self.timers[key]
                elif timer.quiet_s > CLOSE_S:  # with shorter gaps, it is one problem
                    timer.listed_s = timer.wait_s = 0
            elif seen.is_complete and old.node not in seen.away:
                timer.absent_s += 1
                if timer.absent_s >= timer.close_s:
                    unsent.append(replace(opened.pop(key), state="closed", time=time))
                    self.timers[key] = _Timer(close_s=min(2 * timer.close_s, CLOSE_MAX_S))
        dropped = outbox.dropped + len(unsent[:-EVENTS_MAX])
        return replace(outbox, open=opened, unsent=tuple(unsent[-EVENTS_MAX:]), dropped=dropped)


def label_of(url: str) -> str:
    """What may be shown of a URL. A subdomain may be a token, and so may Apprise's host."""
    with suppress(ValueError):  # its text quotes the URL
        if len(url) <= URL_MAX and (found := re.fullmatch(r"([A-Za-z0-9]{1,20})://[!-~]+", url)):
            if (scheme := found[1].lower()) not in ("http", "https"):
                return scheme
            if (host := urlsplit(url).hostname) and urlsplit(url).port != 0:
                return domain[0] if (domain := re.search(r"[\w-]{1,40}\.[a-z]{1,20}$", host)) else "webhook"
    raise InvalidArgument(
        f"give one URL such as https://HOST/PATH, of at most {URL_MAX:,} characters; percent-encode special ones"
    )


def message(cluster: str, sender: str, events: Sequence[Event], dropped: int = 0) -> dict[str, object]:
    lines = [one_line(_LINES[one.state].format(one).translate(_WITHOUT_MARKUP)) + "\n" for one in events]
    shown = sum(length < TEXT_MAX for length in accumulate(map(len, lines)))
    omitted = len(lines) - shown + dropped
    text = "".join(lines[:shown]) + (f"and {omitted} more. Run: idunno status\n" if omitted else "")
    text = f"idunno cluster {cluster[:8]}\n```\n{text}(from {sender})\n```"
    return {"text": text, "parse": "none", "cluster": cluster, "sender": sender, "events": events, "dropped": dropped}
