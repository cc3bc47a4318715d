# Shows in `idunno models NAME` whether a day differs from those before it.
from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from idunno.cli.common import render

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.drift.api import Drift

DIFFERENCES_SHOWN: Final = 5
"""Of a day. `--json` has more."""


async def if_allowed(cluster: Cluster, model: str) -> Drift | None:
    """None for those who may not see it, and from nodes of earlier releases."""
    from idunno.base.errors import Incompatible, PermissionDenied

    try:
        return await cluster.drift(model)
    except (Incompatible, PermissionDenied):
        return None


def lines(quality: Drift | None) -> Iterator[str]:
    if quality is None or not quality.days:
        return
    without = f", without the rows of {', '.join(quality.unreachable)}" if quality.unreachable else ""
    yield f"asked and answered (days in UTC{without})"
    for day in quality.days:
        verdict = "differs from the days before" if day.differences else "like the days before"
        if not day.compared:
            verdict = "the first day" if day.day == quality.days[-1].day else "too few different rows to compare"
        yield f"  {day.day} version {day.version}, {render.counted(day.rows, 'row')}: {verdict}"
        yield from (f"    {one.side} {one.column}: {one.how}" for one in day.differences[:DIFFERENCES_SHOWN])
        if (more := len(day.differences) - DIFFERENCES_SHOWN) > 0:
            yield f"    and {render.counted(more, 'more column')}"
