# Lays out one screen of `idunno top`.
#
# Rule: when the screen is too short, each table keeps its rows that matter most: unhealthy
#       machines, failing and busy models, the oldest jobs, waiting streams.
from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec
from rich.console import Group, RenderableType
from rich.text import Text

from idunno.cli.common import attention, render
from idunno.coordinator.api import Member, StatusResponse
from idunno.scheduler.api.calls import JobInfo, ModelInfo, ModelRate, WorkerRow

COLOURS: Final = {"active": "green", "deployed": "green", "failed": "red", "now": "red", "running": "none"}
"""By state or level. All others are yellow."""
DECISIONS_SHOWN: Final = 4
PROGRESS_WIDTH: Final = 20


class ModelRequests(msgspec.Struct, frozen=True):
    """A model's requests of the last minute, from its row in the dashboard."""

    model: str
    median: float | None = None
    p99: float | None = None
    error_rate: float | None = None
    rejected: int = 0


class Screen(msgspec.Struct, frozen=True):
    """The cluster at one moment."""

    status: StatusResponse | None
    members: list[Member]
    workers: list[WorkerRow] = []
    models: list[ModelInfo] = []
    rates: list[ModelRate] = []
    jobs: list[JobInfo] = []
    problems: list[str] = []  # why parts are missing
    requests: list[ModelRequests] = []


class _Section(NamedTuple):
    titles: Sequence[str]
    rows: Sequence[Sequence[str]]


def screen(snapshot: Screen, height: int | None) -> RenderableType:
    """`height`: the lines of the terminal; None: there is no limit, and no key to press."""
    parts: list[RenderableType] = [*_head(snapshot, is_live=height is not None)]
    sections = [
        one for one in (_machines(snapshot), _models(snapshot), _jobs(snapshot), _streams(snapshot)) if one.rows
    ]
    wanted = [len(section.rows) for section in sections]
    room = wanted if height is None else shares(wanted, height - len(parts) - 2 * len(sections))
    for section, lines in zip(sections, room, strict=True):
        shown = section.rows if lines >= len(section.rows) else section.rows[: max(0, lines - 1)]
        parts += [Text(), *_table(section.titles, shown)]
        if len(shown) < len(section.rows):
            parts.append(_line(f"and {len(section.rows) - len(shown)} more", "dim"))
    return Group(*parts)


def shares(wanted: Sequence[int], lines: int) -> list[int]:
    """Equal parts of `lines`. What one does not need goes to the others."""
    given = [0] * len(wanted)
    for place, index in enumerate(sorted(range(len(wanted)), key=wanted.__getitem__)):
        given[index] = min(wanted[index], max(0, lines - sum(given)) // (len(wanted) - place))
    return given


def _line(text: str, style: str = "") -> Text:
    return Text(render.printable(text), style, no_wrap=True, overflow="ellipsis")


def _head(snapshot: Screen, *, is_live: bool) -> list[Text]:
    status = snapshot.status
    lines = [_line(f"idunno  {time.strftime('%H:%M:%S')}{'  (q quits)' if is_live else ''}", "bold")]
    if status is not None:
        lines[0].append(
            render.printable(f"  connected to {status.node}, scheduler {status.scheduler or 'none'}"), "not bold"
        )
        lines.append(_line("healthy", "green") if status.healthy else _line(f"not healthy: {status.why}", "red"))
        tasks = f"{status.queue.get('ready', 0):,} tasks wait, {status.queue.get('waiting', 0):,} are on workers"
        lines.append(_line(f"{render.counted(status.files, 'file')}, {attention.copies(status)}; {tasks}"))
        for entry in status.attention[:DECISIONS_SHOWN]:
            lines.append(
                _line(f"{entry.level}: {entry.title}; next: {entry.command}", COLOURS.get(entry.level, "yellow"))
            )
        if (more := len(status.attention) - DECISIONS_SHOWN) > 0:
            lines.append(_line(f"and {more} more: idunno status", "dim"))
    return lines + [_line(f"not all is shown: {problem}", "yellow") for problem in snapshot.problems]


def _table(titles: Sequence[str], rows: Sequence[Sequence[str]]) -> list[Text]:
    """Lines are cut at their ends when the screen is narrow."""
    widths = [max(len(row[place]) for row in (titles, *rows)) for place in range(len(titles) - 1)] + [0]
    lines = [_line("  ".join(title.ljust(width) for title, width in zip(titles, widths, strict=True)), "bold")]
    for row in rows:
        lines.append(_line("  ".join(text.ljust(width) for text, width in zip(row, widths, strict=True)).rstrip()))
        state = titles.index("state")
        start = sum(widths[:state]) + 2 * state
        lines[-1].stylize(COLOURS.get(row[state], "yellow"), start, start + widths[state])
    return lines


def _machines(snapshot: Screen) -> _Section:
    workers = {row.node: row for row in snapshot.workers}
    rows = []
    for member in sorted(snapshot.members, key=lambda member: member.state == "active" and not member.problem):
        worker = workers.get(member.name) or WorkerRow(member.name, member.role, [], None, None)
        memory = render.model_memory(worker)
        state = "paused" if member.paused and member.state == "active" else member.state
        task = render.short_ids(worker.task or "")
        rows.append([member.name, state, member.role, task, memory, member.problem or ", ".join(worker.loaded)])
    return _Section(("machine", "state", "role", "task", "memory of models", "loaded"), rows)


def _models(snapshot: Screen) -> _Section:
    rates = {row.model: row for row in snapshot.rates}
    pairs = [(model, rates.get(model.model) or ModelRate(model.model, 0.0, 0, 0, 0)) for model in snapshot.models]
    requests = {row.model: row for row in snapshot.requests}
    failing = {row.model for row in snapshot.requests if row.error_rate}
    pairs.sort(
        key=lambda pair: (pair[0].state != "failed", pair[0].model not in failing, -pair[1].rate, -pair[1].waiting)
    )
    rows = [
        [
            f"{model.model} v{model.version}",
            render.running_state(model),
            f"{rate.rate:,.1f}",
            f"{rate.waiting:,}",
            *_request_cells(requests.get(model.model) or ModelRequests(model.model)),
            model.reason or ", ".join(worker.node for worker in model.workers if worker.state == "ready"),
        ]
        for model, rate in pairs
    ]
    return _Section(("model", "state", "queries/s", "waiting", "p50 ms", "p99 ms", "errors", "bad", "workers"), rows)


def _request_cells(row: ModelRequests) -> list[str]:
    latencies = ["-" if seconds is None else f"{1000 * seconds:,.1f}" for seconds in (row.median, row.p99)]
    return latencies + (["-", "-"] if row.error_rate is None else [f"{row.error_rate:.1%}", f"{row.rejected:,}"])


def _jobs(snapshot: Screen) -> _Section:
    rows = []
    for job in snapshot.jobs:
        if job.finished is None:
            bar = "#" * (PROGRESS_WIDTH * job.done // max(1, job.queries))
            progress = f"[{bar:<{PROGRESS_WIDTH}}] {job.done:,} of {job.queries:,} {job.reason}"
            rows.append([render.short_ids(job.job), job.model, job.state, progress])
    return _Section(("job", "model", "state", "progress"), rows)


def _streams(snapshot: Screen) -> _Section:
    streams = snapshot.status.streams if snapshot.status else []
    rows = [
        [one.name, one.model, one.state, one.node, "-" if one.lag is None else f"{one.lag:,}", one.reason]
        for one in sorted(streams, key=lambda one: (one.state != "waiting", -(one.lag or 0)))
    ]
    return _Section(("stream", "model", "state", "node", "lag", "reason"), rows)
