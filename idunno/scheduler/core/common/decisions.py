# The last decisions about every model, job and node, with their
# reasons.
#
# Rule 1: The code that decides also records the reason, in a sentence with the numbers that
#         mattered. This is soft state of the leader: a new leader begins with an empty list, and
#         says so.
# Rule 2: Decisions that differ only in their numbers are kept as one, with the numbers of the last
#         one and their count.
# Rule 3: The memory is bounded: DECISIONS_KEPT for each subject, and ABOUT_MAX subjects. Beyond
#         that, the subject with the oldest last decision is forgotten.
from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

import msgspec

ABOUT_MAX: Final = 2_000
DECISIONS_KEPT: Final = 20
"""These fit one screen. A decision has about 400 bytes, so all of them stay below 20 MB."""

_NUMBER: Final = re.compile(r"\b\d+\b")


class Decided(msgspec.Struct, frozen=True):
    at_ms: int  # the leader's wall clock, for display
    about: tuple[str, ...]
    why: str
    times: int = 1
    error: str = ""  # a task's error that led to it: it may hold data of the task's user


class Decisions:
    def __init__(self, wall_ms: Callable[[], int] = lambda: 0) -> None:
        """`wall_ms`: the clock whose time is written into decisions, for display."""
        self._wall_ms = wall_ms
        # By subject, then by kind.
        self._about: OrderedDict[str, OrderedDict[str, Decided]] = OrderedDict()

    def record(self, why: str, *about: str, error: str = "") -> None:
        """Record the decision `why` for each subject in `about` (a model's name, or the id of a job
        or node)."""
        kind = _NUMBER.sub("#", f"{why}; {error}")
        at_ms = self._wall_ms()
        for key in about:
            kept = self._about[key] = self._about.pop(key, OrderedDict())
            if len(self._about) > ABOUT_MAX:
                self._about.popitem(last=False)
            alike = kept.pop(kind, None)
            kept[kind] = Decided(at_ms, about, why, alike.times + 1 if alike is not None else 1, error)
            if len(kept) > DECISIONS_KEPT:
                kept.popitem(last=False)

    def about(self, key: str) -> list[Decided]:
        """The last decisions about `key`, newest first."""
        return list(reversed(self._about.get(key, {}).values()))

    def __len__(self) -> int:
        return len(self._about)
