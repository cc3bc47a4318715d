# `idunno drift`, and the drift section of `idunno models NAME`.
from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import click

from idunno.base.errors import PermissionDenied
from idunno.cli.common import render
from idunno.cli.common.options import LOCAL, MODEL, Count, Section, command, repeated
from idunno.cli.common.running import note, result, usage, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.drift.api import Drift, DriftDay

DIFFERENCES_SHOWN: Final = 5
"""Per day. `--json` has more."""


@command("drift", section=Section.MODELS, brief="show data drift", example="idunno drift churn --reference train.csv")
@click.argument("name", type=MODEL)
@click.option(
    "--reference", type=LOCAL, metavar="FILE", help="From now on, compare the inputs with this table, as a baseline."
)
@repeated("--reference-exclude", metavar="COLUMN", help="Leave this column out. May be repeated.")
@click.option("--no-reference", is_flag=True, help="Compare the inputs with the days before again.")
@click.option("--version", type=Count(min=1), metavar="V", help="Whose reference it is. [default: the serving version]")
def drift(
    name: str, reference: str | None, reference_exclude: tuple[str, ...], no_reference: bool, version: int | None
) -> None:
    """Show how the inputs and outputs of the model NAME have drifted, from the days before or from
    a reference table such as its training data.

    The table is read on this machine, as the model reads a request. Only its profile is stored.
    """
    if reference is not None and no_reference:
        raise usage("give either --reference or --no-reference")
    if reference is None and (reference_exclude or (version and not no_reference)):
        raise usage(
            f"{'--reference-exclude' if reference_exclude else '--version'} needs a table: add --reference FILE"
        )

    async def body(cluster: Cluster) -> Drift:
        if reference is not None or no_reference:
            await cluster.set_reference(name, reference, version=version or 0, exclude=reference_exclude, told=note)
        return await cluster.drift(name)

    found = work(body)
    page = [*lines(found), *([] if found.days else [f"{name} has had no rows in the last week"])]
    result(found, "\n".join(map(render.printable, page)))


async def if_allowed(cluster: Cluster, model: str) -> Drift | None:
    """None if the caller lacks permission."""
    try:
        return await cluster.drift(model)
    except PermissionDenied:
        return None


def lines(drift: Drift | None) -> Iterator[str]:
    if drift is None or not (drift.days or drift.references):
        return
    from idunno.models.columns import listed

    without = f", without the rows of {', '.join(drift.unreachable)}" if drift.unreachable else ""
    yield f"drift of inputs and outputs (days in UTC{without})"
    for table in drift.references:
        size = f"{render.counted(table.rows, 'row')}, {render.counted(len(table.columns), 'column')}"
        unused = f"; no recent row has {listed(table.unused)}" if table.unused else ""
        yield f"  the inputs of version {table.version} are compared with {table.table} ({size}{unused})"
    for day in drift.days:
        verdict = _verdict(day, is_first=day.day == drift.days[-1].day)
        yield f"  {day.day} version {day.version}, {render.counted(day.rows, 'row')}: {verdict}"
        yield from (
            f"    {'input' if one.side == 'input' else 'output'} {one.column}: {one.how}"
            for one in day.differences[:DIFFERENCES_SHOWN]
        )
        if (more := len(day.differences) - DIFFERENCES_SHOWN) > 0:
            yield f"    and {render.counted(more, 'more column')}"


def _verdict(day: DriftDay, *, is_first: bool) -> str:
    if not day.compared:
        return "the first day" if is_first and not day.reference else "too few distinct rows to compare"
    if not day.differences:
        return f"no drift from {day.reference}" if day.reference else "no drift"
    bases = ((day.reference if one.side == "input" else "") or "the days before" for one in day.differences)
    return f"drift from {' and '.join(dict.fromkeys(bases))}"


COMMANDS = [drift]
