"""Which copies of a volume are kept (decision 101). Copies are always listed newest first."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby, takewhile
from typing import Final

from idunno.coordinator.state_machine.schema.volumes import COPIES_KEPT, VolumeCopy
from idunno.models.hosted.volumes import BUSY, CLEAN, KILLED

VERSIONS_KEPT: Final = 5
PERIODS_MAX: Final = 15
"""Rollbacks can let a few versions take turns for ever."""
CHANGES_KEPT: Final = 5
KILLS_KEPT: Final = 3
HOURS_KEPT: Final = 6
DAYS_KEPT: Final = 7
HOUR_MS: Final = 3_600_000
DAY_MS: Final = 24 * HOUR_MS

type Copies = Sequence[VolumeCopy]
type SizeOf = Callable[[str], int]
"""The bytes of a stored part."""


def space_limit(volume_limit: int) -> int:
    return COPIES_KEPT * volume_limit


def space_of(copies: Iterable[VolumeCopy], size_of: SizeOf) -> int:
    """A part that several copies share counts once."""
    return sum(map(size_of, {name for copy in copies for name in copy.files}))


def is_first_attempt(new: VolumeCopy, copies: Copies) -> bool:
    """It is stored, because the copies between two periods of a version may be deleted."""
    period = takewhile(lambda one: one.version == new.version, copies)
    return new.precedes_rollout and not any(one.precedes_rollout for one in period)


def kept(copies: Copies, now_ms: int, limit: int, size_of: SizeOf, restored: int = 0) -> tuple[VolumeCopy, ...]:
    """The essential ones, and the most valuable others that fit into `limit` bytes, but at least
    COPIES_KEPT. `restored`: the number of the last restore's copy."""
    essential = _essential(copies, restored)
    numbers, parts, space = set[int](), set[str](), 0
    for copy in (*essential, *_by_value(copies, now_ms, restored)):
        added = sum(map(size_of, set(copy.files) - parts))
        if copy in essential or len(numbers) < COPIES_KEPT or not added or space + added <= limit:
            numbers.add(copy.number)
            parts.update(copy.files)
            space += added
    return tuple(copy for copy in copies if copy.number in numbers)


def kept_in_version_9(copies: tuple[VolumeCopy, ...]) -> tuple[VolumeCopy, ...]:
    newest = copies[:COPIES_KEPT]
    before_rollout = next((one for one in copies if one.precedes_rollout), None)
    return newest if before_rollout is None or before_rollout in newest else (*newest[:-1], before_rollout)


def _essential(copies: Copies, restored: int) -> list[VolumeCopy]:
    """Those that undo a loss, the last change, or what a rollback has left behind."""
    newest, attempts = copies[0], [one for one in copies if one.precedes_rollout]
    groups = (
        [newest],
        [one for one in copies if one.consistency == CLEAN],
        _before_changes(copies),
        [one for one in _of_versions(copies) if one.version == newest.version],
        [one for one in attempts if one.version == newest.version],
        [one for one in attempts if one.version != newest.version],
        [one for one in copies if one.number == restored],
    )
    return [group[0] for group in groups if group]


def _by_value(copies: Copies, now_ms: int, restored: int) -> Iterator[VolumeCopy]:
    """Those that are worth keeping. One may come several times."""
    groups = (
        _of_versions(copies),
        _before_changes(copies)[:CHANGES_KEPT],
        [one for one in copies if one.consistency == KILLED][:KILLS_KEPT],
        copies[:COPIES_KEPT],
        [one for one in copies if restored and abs(one.number - restored) < COPIES_KEPT],  # the next ones to try
        _by_age(copies, now_ms, HOUR_MS, HOURS_KEPT),
        _by_age(copies, now_ms, DAY_MS, DAYS_KEPT),
    )
    for group in groups:
        yield from group
        for marked in (one for one in group if one.consistency in (BUSY, KILLED)):
            yield from _last_clean_before(marked, copies)


def _before_changes(copies: Copies) -> list[VolumeCopy]:
    return [one for one in copies if one.precedes_rollout or one.precedes_restore]


def _of_versions(copies: Copies) -> list[VolumeCopy]:
    """Those from before the first attempts to replace the last versions. A version that has served
    again after a rollback has a first attempt in each period."""
    firsts = []
    for position, (_, of_version) in enumerate(groupby(copies, lambda one: one.version)):
        period = list(of_version)
        if attempts := [one for one in period if one.precedes_rollout]:
            firsts += [one for one in attempts if one.is_first_attempt] or attempts[-1:]
        elif position:  # it was replaced without that copy
            firsts.append(period[0])
    versions = list(dict.fromkeys(one.version for one in firsts))[:VERSIONS_KEPT]
    wanted = [one for one in firsts if one.version in versions]
    earliest = {one.version: one for one in wanted}
    return [*wanted[:PERIODS_MAX], *earliest.values()]


def _by_age(copies: Copies, now_ms: int, step_ms: int, steps: int) -> list[VolumeCopy]:
    """The one that was the newest at each full hour or day, or else the oldest."""
    moments = [(now_ms // step_ms - back) * step_ms for back in range(steps + 1)]
    return [next((one for one in copies if one.at_ms <= moment), copies[-1]) for moment in moments]


def _last_clean_before(marked: VolumeCopy, copies: Copies) -> list[VolumeCopy]:
    return [one for one in copies if one.number < marked.number and one.consistency == CLEAN][:1]
