# `idunno trace`: draws spans as bars on a timeline.
from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

import click

from idunno.cli.common import render
from idunno.cli.common.options import TEXT, Section, command
from idunno.cli.common.running import note, result, work

if TYPE_CHECKING:
    from idunno.features.tracing.api import Span, Trace

ROWS_MAX: Final = 30
MARKS: Final = {
    "reading": "<",
    "fetching": "<",
    "queued": ".",
    "on the way": "~",
    "computing": "#",
    "storing": "=",
    "reporting": ">",
    "answering": ">",
    "running": "*",
}
"""The stages, each with the character that draws it."""
NAME_WIDTH_MAX: Final = 28


@command("trace", section=Section.TOOLS, brief="where the time went", example="idunno trace 5f3a9c")
@click.argument("what", type=TEXT, metavar="JOB|REQUEST")
@click.option("--all", "every", is_flag=True, help=f"Draw all spans, not only the {ROWS_MAX} failed or longest.")
def trace(what: str, every: bool) -> None:
    """Draw a timeline of a job or request. JOB is a job id, and REQUEST the X-Request-Id header of
    a response. A W3C trace id shows everything in that trace."""
    import shutil

    response = work(lambda cluster: cluster.trace(what))

    def show() -> None:
        for line in drawn(response, shutil.get_terminal_size((100, 24)).columns, every=every):
            click.echo(render.printable(line))
        for text in response.notes:
            note(text)

    result(response, show)


def drawn(trace: Trace, columns: int, *, every: bool = False) -> Iterator[str]:
    """A row for each span that is not a stage, and then the sum of each stage."""
    stages = defaultdict[str, list["Span"]](list)
    for span in trace.spans:
        if span.name in MARKS:
            stages[span.parent].append(span)
    rows = [span for span in trace.spans if span.name not in MARKS]
    start = min(span.start for span in rows)
    seconds = max(span.start + span.seconds for span in rows) - start
    worst = heapq.nlargest(ROWS_MAX, rows, key=lambda one: (one.span not in stages, bool(one.error), one.seconds))
    shown = rows if every else [span for span in rows if span in worst]
    ids = {span.span for span in rows}
    names = [f"{'  ' if span.parent in ids else ''}{span.name}"[:NAME_WIDTH_MAX] for span in shown]
    nodes = [">".join(dict.fromkeys(one.node for one in (span, *stages.get(span.span, ())))) for span in shown]
    name_width, node_width = max(map(len, names)), max(map(len, nodes))
    width = max(20, columns - name_width - node_width - 17)
    callers = ", ".join(dict.fromkeys(span.caller for span in shown if span.caller))
    yield f"trace {trace.trace}, {duration(seconds)}{callers and f', from {callers}'}"
    for span, name, node in zip(shown, names, nodes, strict=True):
        bar = _bar(stages.get(span.span) or [span], start, (seconds or 1e-9) / width, width)
        yield f"{name:<{name_width}}  {node:<{node_width}} {duration(span.seconds):>10} |{bar}|"
        if span.method:
            yield f"    {span.method} {span.path}"
        if span.error:
            yield f"    error: {span.error}"
    if len(shown) < len(rows):
        yield f"and {len(rows) - len(shown)} shorter ones: give --all"
    total = sum(trace.stages.values()) or 1e-9
    yield ""
    for name in sorted(trace.stages, key=lambda name: -trace.stages[name]):
        yield f"{MARKS.get(name, '-')} {name:<10} {duration(trace.stages[name]):>10} {trace.stages[name] / total:>4.0%}"


def _bar(parts: Sequence[Span], start: float, cell_s: float, width: int) -> str:
    """Each cell shows the part that takes most of it."""
    cells = []
    for cell in range(width):
        left = cell * cell_s
        overlap_s, name = max(
            (min(part.start - start + part.seconds, left + cell_s) - max(part.start - start, left), part.name)
            for part in parts
        )
        cells.append(MARKS.get(name, "-") if overlap_s > 0 else " ")
    return "".join(cells)


def duration(seconds: float) -> str:
    return f"{seconds:,.2f} s" if seconds >= 1 else f"{seconds * 1000:.2f} ms"


COMMANDS = [trace]
