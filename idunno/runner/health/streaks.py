"""Tells a process that has broken from one that gets bad requests.

Rule 1: a streak is the failures of one route since its last success.
Rule 2: a failure is proof if the process has answered the same request before, or if its error
        says that a resource of the process is lost.
Rule 3: a request that conflicts with stored data proves nothing, even if it was answered before.
"""

from __future__ import annotations

import re
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from idunno.ipc.activity import Symptom
from idunno.models.hosted.routes import ROWS, Route

FAILURES_MIN: Final = 3
ROUTES_MAX: Final = 128
REMEMBERED_MAX: Final = 32
"""Answered requests of one route. After the first ones, one is added each REMEMBER_S."""
REMEMBER_S: Final = 1.0
PROBE_S: Final = 5.0
"""How long rows fail before a probe, and the pause between probes."""

_EXCEPTION: Final = re.compile(r"\b[A-Z]\w*(?:Error|Exception|Timeout|Shutdown|Transaction|Closed)\b")
_LOST_RESOURCE: Final = re.compile(
    r"(?:Interface|BrokenPipe|PendingRollback|Pool|OutOfMemory)Error|\w*Connection\w*"
    r"|AdminShutdown|InFailedSqlTransaction|PoolTimeout|PoolClosed"
    r"|(?:Operational|Programming|Database|DBAPI)Error.*(?i:connection|closed|gone away|SSL)"
    r"|OSError: \[Errno (?:9|24)\]|RuntimeError: CUDA|TimeoutError: QueuePool"
)
_CANNOT_CONNECT: Final = re.compile(
    r"(?i)refused|resol[vu]|(?:not|n't|failed to) (?:connect|establish)|connection failed"
)
"""The code makes new connections by itself, and a new process would do no better."""
_CONFLICT: Final = re.compile(r"[\w.]*(?:IntegrityError|Violation|DuplicateKeyError|DoesNotExist|NoResultFound)\b")
"""As when a caller inserts or deletes the same record twice."""

Fingerprint: TypeAlias = int
"""The hash of a request."""


@dataclass(slots=True)
class _Answered:
    requests: deque[Fingerprint] = field(default_factory=lambda: deque(maxlen=REMEMBERED_MAX))
    next_s: float = 0.0  # when to remember another


@dataclass(slots=True)
class _Streak:
    began_s: float
    probe_s: float  # when the next one is due
    failures: int = 0
    symptom: Symptom | None = None


def is_lost_resource(error: str) -> bool:
    """Only the first exception in the text counts, since the rest may quote a row."""
    name = _EXCEPTION.search(error, endpos=200)
    if name is None or _CANNOT_CONNECT.search(error):
        return False
    return _LOST_RESOURCE.match(error, name.start()) is not None


class Streaks:
    """The streaks of one process. `report` gets the worst symptom at each change. A web app's loop
    and the runner's thread share it."""

    def __init__(self, report: Callable[[Symptom | None], None]) -> None:
        self.has_network = self.may_write = False
        self._report, self._lock = report, threading.Lock()
        self._answered: dict[Route, _Answered] = {}
        self._streaks: dict[Route, _Streak] = {}

    def succeeded(self, route: Route, now_s: float) -> bool:
        """Count a success. Returns whether the caller should have the request remembered."""
        if self._streaks and route in self._streaks:
            with self._lock:
                self._streaks.pop(route, None)
                self._report_worst()
        answered = self._answered.get(route)
        return answered is None or now_s >= answered.next_s

    def remember(self, route: Route, request: Fingerprint, now_s: float) -> None:
        with self._lock:
            answered = self._answered.pop(route, None) or _Answered()
            answered.requests.append(request)
            if len(answered.requests) == REMEMBERED_MAX:
                answered.next_s = now_s + REMEMBER_S
            if len(self._answered) >= ROUTES_MAX:
                del self._answered[min(self._answered, key=lambda one: len(self._answered[one].requests))]
            self._answered[route] = answered

    def failed(self, route: Route, request: Fingerprint, error: str, now_s: float) -> None:
        """Count a failure. `error`: the exception with its type; "" if the code has caught it."""
        if _CONFLICT.match(error):
            return
        with self._lock:
            streak = self._streak_of(route, now_s)
            streak.failures += 1
            is_proved = self._is_proof(route, request, error)
            is_suspect = route not in self._answered and not (streak.symptom and streak.symptom.is_proved)
            if streak.failures >= FAILURES_MIN and (is_proved or is_suspect):
                streak.symptom = Symptom(max(0.0, now_s - streak.began_s), route=str(route), is_proved=is_proved)
                self._report_worst()

    def take_probe(self, now_s: float) -> bool:
        """Whether to run an answered row again now. Its outcome counts like any other."""
        streak = self._streaks.get(ROWS)
        if streak is None or streak.failures < FAILURES_MIN or now_s < streak.probe_s:
            return False
        streak.probe_s = now_s + PROBE_S
        return True

    def _streak_of(self, route: Route, now_s: float) -> _Streak:
        if route not in self._streaks:
            if len(self._streaks) >= ROUTES_MAX:
                del self._streaks[min(self._streaks, key=lambda one: self._streaks[one].failures)]
            self._streaks[route] = _Streak(now_s, now_s + PROBE_S)
        return self._streaks[route]

    def _is_proof(self, route: Route, request: Fingerprint, error: str) -> bool:
        answered = self._answered.get(route)
        if answered is None:  # a connection from its start may have closed before its first request
            return self.has_network and is_lost_resource(error)
        return request in answered.requests or is_lost_resource(error)

    def _report_worst(self) -> None:
        symptoms = [streak.symptom for streak in self._streaks.values() if streak.symptom is not None]
        self._report(max(symptoms, key=lambda one: (one.is_proved, one.lasted_s), default=None))
