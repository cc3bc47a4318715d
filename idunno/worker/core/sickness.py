"""Decides which processes of a version are replaced, and when crashes are frequent.

Rule 1: a process is sick once a symptom has lasted SICK_S. Shorter failures may pass by themselves.
Rule 2: after a process was sick on a route, others need no proof for it. Those that ran beside it
        are replaced at once, since they have probably lost the same connection.
Rule 3: if its replacements fall sick too, or do not load, the pauses double.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from idunno.ipc.activity import Symptom, path_failure

SICK_S: Final = 20.0
PAUSE_FIRST_S: Final = 5.0
PAUSE_MAX_S: Final = 20.0
"""After a load has failed. It is short, since the app is down until the next one."""
RELAPSE_FIRST_S: Final = 20.0
RELAPSE_MAX_S: Final = 50.0
"""Between replacements that have not helped. Each loses the state of a process."""
CURED_S: Final = 300.0
CRASHES_MIN: Final = 3
CRASHES_S: Final = 600.0


def in_words(symptom: Symptom, health_path: str) -> str:
    if symptom.status is not None:
        return path_failure(health_path, symptom.status)
    what = f"requests ({symptom.route})" if symptom.route else "requests"
    return f"it keeps failing {what} that this version has answered before"


class Sickness[P]:
    """The recent history of one version on this worker. P is a process."""

    def __init__(self) -> None:
        self._route: str | None = None  # on which a process was last sick
        self._contemporaries: set[P] = set()
        self._sick_at_s = self._retry_s = self._relapse_s = -math.inf
        self._retry_pause_s, self._relapse_pause_s = PAUSE_FIRST_S, RELAPSE_FIRST_S

    def is_over(self, now_s: float) -> bool:
        return now_s >= self._sick_at_s + CURED_S

    def next_to_replace(self, symptoms: Mapping[P, Sequence[Symptom]], now_s: float) -> tuple[P, Symptom] | None:
        for process, its in symptoms.items():
            symptom = next((one for one in its if self._is_sick(process, one)), None)
            if symptom is None:
                continue
            self._sick_at_s = now_s
            if now_s >= self._retry_s and (process in self._contemporaries or now_s >= self._relapse_s):
                return process, symptom
        return None

    def on_replaced(self, process: P, symptom: Symptom, contemporaries: Iterable[P], now_s: float) -> None:
        self._retry_pause_s = PAUSE_FIRST_S
        if symptom.status is None:
            self._route = symptom.route
        if process not in self._contemporaries:
            self._contemporaries = set(contemporaries)
            self._relapse_s = now_s + self._relapse_pause_s
            self._relapse_pause_s = min(2 * self._relapse_pause_s, RELAPSE_MAX_S)

    def on_not_replaced(self, now_s: float) -> None:
        self._retry_s = now_s + self._retry_pause_s
        self._retry_pause_s = min(2 * self._retry_pause_s, PAUSE_MAX_S)

    def _is_sick(self, process: P, symptom: Symptom) -> bool:
        is_known = symptom.status is None and symptom.route == self._route
        if is_known and process in self._contemporaries:
            return True
        return symptom.lasted_s >= SICK_S and (symptom.is_proved or is_known)


class Crashes:
    """The times of a model's last crashes on this worker. Another version begins without any."""

    def __init__(self, version: int) -> None:
        self._version, self._total = version, 0
        self._times_s: deque[float] = deque(maxlen=CRASHES_MIN)

    def update(self, version: int, total: int, now_s: float) -> None:
        self._times_s.extend([now_s] * min(total - self._total, CRASHES_MIN))
        if version != self._version:
            self._times_s.clear()
        self._version, self._total = version, total

    def are_frequent(self, now_s: float) -> bool:
        return len(self._times_s) == CRASHES_MIN and now_s < self._times_s[0] + CRASHES_S
