# The drift section of `idunno models NAME`.
from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from idunno.cli.common import render

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.drift.api import Drift

DIFFERENCES_SHOWN: Final = 5
"""Per day. `--json` has more."""


async def if_allowed(cluster: Cluster, model: str) -> Drift | None:
    """None if the caller lacks permission, or the node runs an earlier release."""
    from idunno.base.errors import Incompatible, PermissionDenied

    try:
        return await cluster.drift(model)
    except (Incompatible, PermissionDenied):
        return None


def lines(drift: Drift | None) -> Iterator[str]:
    if drift is None or not drift.days:
        return
    without = f", without the rows of {', '.join(drift.unreachable)}" if drift.unreachable else ""
    yield f"drift of inputs and outputs (days in UTC{without})"
    for day in drift.days:
        verdict = "drift from the days before" if day.differences else "no drift"
        if not day.compared:
            verdict = "the first day" if day.day == drift.days[-1].day else "too few distinct rows to compare"
        yield f"  {day.day} version {day.version}, {render.counted(day.rows, 'row')}: {verdict}"
        yield from (
            f"    {'input' if one.side == 'input' else 'output'} {one.column}: {one.how}"
            for one in day.differences[:DIFFERENCES_SHOWN]
        )
        if (more := len(day.differences) - DIFFERENCES_SHOWN) > 0:
            yield f"    and {render.counted(more, 'more column')}"
