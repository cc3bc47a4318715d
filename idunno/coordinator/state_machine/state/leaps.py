# Leaps: jumps of state machine time during which the cluster did not run. Ages exclude them.
#
# Rule 1: A leader stamps the log at least every hour (machine_digests.py). If two stamps are
#         further apart than LEAP_MS, the cluster was off or asleep, or a clock was set. What
#         happened before does not get older by that time.
# Rule 2: Leaps are part of the state machine, so they are integers, and their number is bounded.
from __future__ import annotations

from typing import Final

Leaps = tuple[tuple[int, int], ...]
"""The leaps, oldest first: state machine time at the end of each, and its length in ms."""

LEAP_MS: Final = 2 * 3_600_000
LEAPS_MAX: Final = 100
"""Beyond this number the two oldest leaps count as one, which ended when the first of them did."""
VOID_MS: Final = 120_000
"""Stamps that a leader gave before it knew that the time was set back are at most this far from the
old time."""


def with_leap(leaps: Leaps, from_ms: int, to_ms: int) -> Leaps:
    """The leaps after a stamp of `to_ms` that follows a stamp of `from_ms`."""
    if to_ms - from_ms <= LEAP_MS:
        return leaps
    leaps = (*leaps, (to_ms, to_ms - from_ms))
    if len(leaps) > LEAPS_MAX:
        (first_ms, first_length_ms), (_, length_ms), *others = leaps
        leaps = ((first_ms, first_length_ms + length_ms), *others)
    return leaps


def time_before(leaps: Leaps, now_ms: int, age_ms: int) -> int:
    """The state machine time that lies `age_ms` of cluster uptime before `now_ms`."""
    then_ms = now_ms - age_ms
    for end_ms, length_ms in reversed(leaps):
        if then_ms >= end_ms:
            break
        then_ms -= length_ms
    return then_ms


def time_after(leaps: Leaps, then_ms: int, age_ms: int) -> int:
    """When an event of `then_ms` reaches the age `age_ms`, unless there is another leap."""
    due_ms = then_ms + age_ms
    for end_ms, length_ms in leaps:
        if then_ms < end_ms and end_ms - length_ms < due_ms:
            due_ms += length_ms
    return due_ms
