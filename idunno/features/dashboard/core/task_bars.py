# A bar for each task that a worker has computed recently.
#
# Rule 1: short tasks of a job that end in the same SLOT_S share a bar. So 1,000 tasks a second make
#         four bars, whenever they are computed.
from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from idunno.features.dashboard.core.snapshot import TaskRow

SLOT_S: Final = 0.25
"""Four pixels."""
SHOWN_S: Final = 62.0
BARS_MAX: Final = 4_000
REASON_CHARACTERS_MAX: Final = 200


class Computed(NamedTuple):
    """An attempt at a task. Times are seconds since 1970."""

    job: str
    task: int
    attempt: int
    model: str
    queries: int
    start: float
    end: float | None
    error: str


def bars(node: str, attempts: Iterable[Computed], since: float, now: float) -> list[TaskRow]:
    """`attempts` must have all that ended in the slot of `since`, or later."""
    found: dict[str, TaskRow] = {}
    for job, task, attempt, model, queries, start, end, error in attempts:
        is_short = (now if end is None else end) - start < SLOT_S and not error
        if (end is None and is_short) or (end is not None and end // SLOT_S < since // SLOT_S):
            continue
        key = (
            f"{node} {job} at {end // SLOT_S:.0f}" if end is not None and is_short else f"{node} {job} {task} {attempt}"
        )
        start, end = round(start, 3), None if end is None else round(end, 3)
        bar = TaskRow(key, job, model, node, 1, queries, start, end, error[:REASON_CHARACTERS_MAX])
        if (other := found.get(key)) is not None and end is not None and other.end is not None:
            bar = msgspec.structs.replace(
                other,
                tasks=other.tasks + 1,
                queries=other.queries + queries,
                start=min(start, other.start),
                end=max(end, other.end),
            )
        found[key] = bar
    return list(found.values())


def followed(known: list[TaskRow], reported: Iterable[TaskRow], now: float) -> list[TaskRow]:
    """A running bar that is not reported again is dropped: its worker is gone."""
    found = {bar.task: bar for bar in known if bar.end is not None and bar.end > now - SHOWN_S}
    found.update((bar.task, bar) for bar in reported)
    if len(found) <= BARS_MAX:
        return list(found.values())
    return sorted(found.values(), key=lambda bar: bar.end or now)[-BARS_MAX:]
