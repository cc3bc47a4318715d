# A model's state and its sheets: the errors of labelled rows, their sums, and their expiry.
#
# Rule 1: a sheet has one error for each row and version, so a label never counts twice.
# Rule 2: a file's name begins with the time of its predictions. Up to `closed_ms` files take no
#         more labels. Up to `folded_ms` their sums are in the state, and the files count no more.
from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.features.accuracy.api import CLASSIFICATION, DAYS_MAX, MEGABYTES_MAX, REGRESSION, Tracking

DAY_MS: Final = 86_400_000
JOB_ROWS: Final = 16_384
"""A job has a sheet for each so many rows."""
SUMS_KEPT: Final = 1_000
"""Of expired days and versions, the newest stay in the report."""
ERROR_MAX: Final = 1e140
"""Sums of squares stay finite."""
REQUESTS: Final = "requests"
JOBS: Final = "jobs"

type Errors = dict[int, dict[int, float]]
"""By version and row."""


class Sums(msgspec.Struct, frozen=True, array_like=True):
    day: int  # since 1970
    version: int
    rows: int
    correct: int
    absolute: float
    squared: float
    unanswered: int = 0  # as in AccuracyDay


class SheetSums(msgspec.Struct, frozen=True):
    """A sheet is read as this when its rows are not needed."""

    sums: list[Sums]


class Sheet(SheetSums, frozen=True):
    errors: Errors
    unanswered: dict[int, list[int]] = {}  # as in Score


class Expired(msgspec.Struct, frozen=True):
    closed_ms: int = 0
    folded_ms: int = 0
    sums: list[Sums] = []


class State(msgspec.Struct, frozen=True):
    tracking: Tracking
    epoch: str
    """Names the folder of the other files, so that a later model of the same name finds none."""
    expired: dict[str, Expired]
    """Of REQUESTS and of JOBS, so that heavy traffic does not push out a job's labels."""
    oldest: int = 0
    """The lowest version of the model when tracking began. Lower ones may be another user's."""
    owner: str = ""
    """Of an application, when tracking began."""

    def with_expired(self, source: str, expired: Expired) -> State:
        return replace(self, expired=self.expired | {source: expired})


def check(tracking: Tracking) -> None:
    """Raises InvalidArgument."""
    if tracking.task not in (CLASSIFICATION, REGRESSION):
        raise InvalidArgument(f"{tracking.task[:40]!r} is not a task: use {CLASSIFICATION} or {REGRESSION}")
    if not 1 <= tracking.days <= DAYS_MAX or not 1 <= tracking.megabytes <= MEGABYTES_MAX:
        raise InvalidArgument(f"keep predictions for 1 to {DAYS_MAX} days, in 1 to {MEGABYTES_MAX} megabytes")
    if tracking.threshold is not None and (tracking.task != CLASSIFICATION or not math.isfinite(tracking.threshold)):
        raise InvalidArgument(f"a threshold turns a score into a class: give a finite one, with {CLASSIFICATION}")
    if len(tracking.output_name) > 200:
        raise InvalidArgument("the name of the output has more than 200 characters: give a shorter one")


def time_of(name: str) -> int:
    """Of a segment or a sheet."""
    return int(name.rpartition("/")[2].partition("-")[0])


def with_errors(content: bytes, errors: Errors, at_ms: int, unanswered: Mapping[int, list[int]] | None = None) -> bytes:
    """The sheet with these errors, and these rows without one, in place of what it had for the
    rows. Raises InvalidArgument."""
    old = msgspec.msgpack.decode(content, type=Sheet) if content else Sheet([], {})
    merged, without = old.errors, {version: set(rows) for version, rows in old.unanswered.items()}
    for version, keys in (unanswered or {}).items():
        without.setdefault(version, set()).update(keys)
        merged[version] = {key: error for key, error in merged.get(version, {}).items() if key not in without[version]}
    for version, rows in errors.items():
        if not all(0 <= error <= ERROR_MAX for error in rows.values()):
            raise InvalidArgument(f"an error is not a number from 0 to {ERROR_MAX:g}: check the labels")
        merged.setdefault(version, {}).update(rows)
    left = {version: sorted(keys - merged[version].keys()) for version, keys in without.items()}
    sums = [
        _sums(at_ms // DAY_MS, version, list(rows.values()), len(left.get(version, ())))
        for version, rows in merged.items()
        if rows or left.get(version)
    ]
    return msgspec.msgpack.encode(Sheet(sums, merged, left))


def _sums(day: int, version: int, errors: list[float], unanswered: int) -> Sums:
    squared = math.fsum(one * one for one in errors)
    return Sums(day, version, len(errors), errors.count(0), math.fsum(errors), squared, unanswered)


def added(sums: Iterable[Sums]) -> list[Sums]:
    """One for each day and version, the newest first."""
    groups: dict[tuple[int, int], list[Sums]] = {}
    for one in sums:
        groups.setdefault((one.day, one.version), []).append(one)
    return [
        Sums(
            *key,
            sum(one.rows for one in group),
            sum(one.correct for one in group),
            math.fsum(one.absolute for one in group),
            math.fsum(one.squared for one in group),
            sum(one.unanswered for one in group),
        )
        for key, group in sorted(groups.items(), reverse=True)
    ]


def since(at_ms: int, expired: Expired, by_sheet: Mapping[str, list[Sums]]) -> list[Sums]:
    """The sums that have no prediction from before this time."""
    of_sheets = [one for name, sums in by_sheet.items() if time_of(name) >= at_ms for one in sums]
    return [one for one in expired.sums if one.day * DAY_MS >= at_ms] + of_sheets


def too_old_ms(tracking: Tracking, now_ms: int) -> int:
    """Predictions up to this time have expired."""
    return (now_ms // DAY_MS - tracking.days) * DAY_MS - 1


def due_ms(sizes: Mapping[str, int], tracking: Tracking, now_ms: int) -> int:
    """The time of the newest of these files that must expire, by age or by size; 0: none must."""
    left, old_ms = tracking.megabytes * 1_000_000, too_old_ms(tracking, now_ms)
    for name in sorted(sizes, key=time_of, reverse=True):
        left -= sizes[name]
        if left < 0 or time_of(name) <= old_ms:
            return time_of(name)
    return 0


def folded(expired: Expired, sums: Iterable[Sums]) -> Expired:
    """`sums`: of the sheets that are closed, and were not folded yet."""
    return Expired(expired.closed_ms, expired.closed_ms, added([*expired.sums, *sums])[:SUMS_KEPT])
