# `idunno grep` and `idunno logs`.
from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypedDict, Unpack

import click
from click.core import ParameterSource

from idunno.base.errors import InvalidArgument
from idunno.cli.common import render
from idunno.cli.common.options import MODEL, NODE, Count, Moment, Section, Text, command, settings
from idunno.cli.common.running import json_line, note, usage, work
from idunno.features.model_logs.cli import is_deployed, point_to_model_log, show_model_log

if TYPE_CHECKING:
    from idunno.client.admin.operations import Matches
    from idunno.client.api import Cluster
    from idunno.grep.messages import Line, QueryResponse

LEVELS = ("debug", "info", "warning", "error")
CONTEXT = click.IntRange(0, 100)
"""Lines around a match."""
LIMIT_MAX = 100_000
RECENT_MINUTES = 10
FOLLOW_S = 2.0
"""The least pause between two searches, each of which starts a process on every node."""
MODEL_FILTERS = ("ignore_case", "since_ms", "level")
"""The options of `grep` that also apply to a model's log."""
COLOURS = {"warning": "yellow", "error": "red", "critical": "red"}


class SearchOptions(TypedDict):
    """The options that `grep` and `logs` share, as click passes them."""

    count_only: bool
    ignore_case: bool
    invert: bool
    after: int | None
    before: int | None
    around: int
    since_ms: int | None
    until_ms: int | None
    level: str | None
    nodes: tuple[str, ...]
    limit: int
    by_time: bool
    files: str | None


@command(
    "grep",
    section=Section.TOOLS,
    brief="search the nodes' logs",
    example="idunno grep -i 'task failed' --since 10m --node n2",
)
@click.argument("pattern", type=Text(empty=True))
@click.option("-c", "--count", "count_only", is_flag=True, help="Print only how many lines match on each node.")
@click.option("-i", "--ignore-case", is_flag=True, help="Ignore the difference between upper and lower case.")
@click.option("-v", "--invert", is_flag=True, help="Print the lines that do not match.")
@click.option("-A", "after", type=CONTEXT, metavar="N", help="Print N lines after each match too.")
@click.option("-B", "before", type=CONTEXT, metavar="N", help="Print N lines before each match too.")
@click.option("-C", "around", type=CONTEXT, default=0, metavar="N", help="Print N lines before and after each match.")
@click.option(
    "--since", "since_ms", type=Moment(), metavar="T", help="Only lines since T: ISO time (UTC), or how long ago (10m)."
)
@click.option(
    "--until", "until_ms", type=Moment(past=False), metavar="T", help="Only lines until T, written as for --since."
)
@click.option(
    "--level", type=click.Choice(LEVELS, case_sensitive=False), default=None, help="Only lines of this level and above."
)
@click.option("--node", "nodes", type=NODE, multiple=True, metavar="N", help="Only this node; may be repeated.")
@click.option(
    "--limit",
    type=click.IntRange(1, LIMIT_MAX),
    default=10_000,
    show_default=True,
    help="Print at most this many lines per node.",
)
@click.option("--by-time", is_flag=True, help="Merge the lines of all nodes by time, after all have arrived.")
@click.option(
    "--files",
    type=Text(),
    metavar="GLOB",
    help="Search these files on each machine instead (admins only). A relative path starts at the node's log directory.",
)
def grep(pattern: str, is_readable: bool = False, **options: Unpack[SearchOptions]) -> None:
    """Search the logs of all nodes for the regular expression PATTERN. For a node that is down, the
    last lines are searched in the copies that other nodes keep."""
    found: list[Line] = []
    as_json, files = settings().json, options["files"]

    def on_lines(lines: list[Line]) -> None:
        if as_json:
            found.extend(lines)  # at most `limit` a node
            return
        for line in lines:
            click.echo(_readable(line) if is_readable else _raw(line, with_file=bool(files)))

    response = work(lambda cluster: _search(cluster, pattern, options, on_lines))
    if as_json:
        json_line(_document(found, response))
    elif options["count_only"]:
        for node, count in sorted(response.counts.items()):
            click.echo(f"{node}: {count}{' (gone)' if node in response.gone else ''}")
    _summary(response, with_counts=not is_readable or not any(response.counts.values()))
    if files and not response.counts:  # otherwise a mistyped path would pass for a file without matches
        raise click.ClickException(f"no node has searched {files}")


def _raw(line: Line, *, with_file: bool = False) -> str:
    """A line as it is stored, after its node and number."""
    mark = "-" if line.context else ":"
    about = "(gone) " if line.gone else f"{render.printable(line.file)}: " if with_file else ""
    return f"{line.node}{mark}{line.line}{mark} {about}{render.printable(line.text)}"


def _readable(line: Line) -> str:
    """An entry as text. A stack trace is indented, so that its lines do not pass for entries."""
    from idunno.features.dashboard.core.log_lines import readable

    shown = readable(line)
    head = render.printable(f"{shown.time} {line.node}{' (gone)' * line.gone} {shown.level:<7}")
    if not os.environ.get("NO_COLOR"):
        head = click.style(head, fg=COLOURS.get(shown.level), dim=shown.level not in COLOURS)
    return f"{head} " + "\n    ".join(map(render.printable, shown.text.rstrip().split("\n")))


async def _search(
    cluster: Cluster, pattern: str, options: SearchOptions, on_lines: Callable[[list[Line]], None] | None = None
) -> Matches:
    return await cluster.grep(
        pattern,
        on_lines,
        ignore_case=options["ignore_case"],
        invert=options["invert"],
        count_only=options["count_only"],
        since_ms=options["since_ms"],
        until_ms=options["until_ms"],
        nodes=options["nodes"],
        limit=options["limit"],
        by_time=options["by_time"],
        before=options["around"] if options["before"] is None else options["before"],
        after=options["around"] if options["after"] is None else options["after"],
        level=options["level"] or "",
        files=options["files"] or "",
    )


def _document(found: list[Line], response: QueryResponse) -> dict[str, Any]:
    matches: list[dict[str, Any]] = []
    for line in found:
        match: dict[str, Any] = {"node": line.node, "file": line.file, "line": line.line, "text": line.text}
        matches.append(match | {mark: True for mark in ("context", "gone") if getattr(line, mark)})
    return {
        "matches": matches,
        "counts": response.counts,
        "unreachable": sorted(response.unreachable),
        "seconds": response.seconds,
        "truncated": response.truncated,
        "gone": response.gone,
    }


def _summary(response: QueryResponse, *, with_counts: bool) -> None:
    parts = [
        f"{node} {count} in {response.node_seconds.get(node, 0.0):.3f} s"
        for node, count in sorted(response.counts.items())
    ]
    found = render.counted(sum(response.counts.values()), "match", "matches")
    if with_counts:
        note(f"{found} ({', '.join(parts) or 'no node has searched'}) in {response.seconds:.3f} s")
    if response.truncated:
        note("not all are shown: give a narrower pattern or a larger --limit")
    for node, why in sorted(response.unreachable.items()):
        note(f"no response from {node}: {render.printable(why)}")
    for node, copy in response.gone.items():
        note(f"{node} is gone: only its last lines, until {copy.until}, were searched, in the copy on {copy.holder}")


async def _follow(cluster: Cluster, pattern: str, options: SearchOptions, *, is_readable: bool) -> None:
    """Repeat a search and print its new lines, until it is cancelled."""
    import asyncio

    from idunno.grep.follow import Follower

    await point_to_model_log(cluster, pattern)
    follower = Follower(options["since_ms"] or 0)
    silent = set[str]()
    while True:
        began_ms = time.time_ns() // 1_000_000
        found = await _search(cluster, pattern, options | {"since_ms": follower.since_ms, "by_time": True})
        lines = follower.new(found.matches, began_ms, truncated=found.truncated)
        if lines and settings().json:
            json_line(_document(lines, found))
        elif lines:
            click.echo("\n".join(map(_readable if is_readable else _raw, lines)))
        if found.truncated or found.unreachable.keys() - silent:
            _summary(found, with_counts=False)
        silent = set(found.unreachable)
        # With long logs, wait so that the searches take at most a tenth of a node's core.
        await asyncio.sleep(max(FOLLOW_S, 10 * max(found.node_seconds.values(), default=0.0)))


def _show_model_log(model: str, pattern: str, last: int | None, follow: bool, options: SearchOptions) -> None:
    from idunno.features.model_logs.core.selection import LogFilter

    ctx = click.get_current_context()
    for option in grep.params:
        name = option.name or ""
        is_given = name in options and ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE
        if is_given and name not in MODEL_FILTERS:
            raise usage(
                f"{option.opts[-1]} is only for the nodes' logs: --model takes a pattern, -i, --since, --level and -n"
            )
    try:
        wanted = LogFilter(pattern, options["ignore_case"], options["since_ms"], options["level"] or "", last)
    except InvalidArgument as error:
        raise usage(str(error)) from None
    work(lambda cluster: show_model_log(cluster, model, wanted, follow=follow))


def _lines_need_model(pattern: str | None, last: int) -> click.UsageError:
    is_model = pattern is not None and work(lambda cluster: is_deployed(cluster, pattern))
    return usage(
        f"-n is for the log of an app or model: run `idunno logs --model {pattern if is_model else 'NAME'} -n {last}`; "
        "shorten the nodes' logs with --since"
    )


@command(
    "logs",
    section=Section.EVERYDAY,
    brief="show recent log lines",
    example="idunno logs --model shop --level error --since 1h\nidunno logs --level warning --since 1h",
)
@click.argument("pattern", type=Text(empty=True), required=False)
@click.option(
    "--model", type=MODEL, metavar="NAME", help="Print the log of this app or model instead (owners and admins)."
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines, until Ctrl-C.")
@click.option("-n", "last", type=Count(min=0), metavar="N", help="With --model: print only the last N lines.")
@click.pass_context
def logs(
    ctx: click.Context,
    /,
    pattern: str | None,
    model: str | None,
    follow: bool,
    last: int | None,
    **options: Unpack[SearchOptions],
) -> None:
    """Print the last 10 minutes of all nodes' logs, merged by time: as text on a terminal, and
    otherwise as they are stored. With PATTERN, this is the same as `idunno grep`.

    With --model, print the prints, tracebacks and failed requests of that app or model, from all
    nodes. PATTERN, -i, --since and --level select among them, and keep each traceback whole."""
    if model is not None:
        _show_model_log(model, pattern or "", last, follow, options)
        return
    if last is not None:
        raise _lines_need_model(pattern, last)
    if follow and any(options.get(name) for name in ("count_only", "after", "before", "around", "until_ms", "files")):
        raise usage("--follow does not work with --count, -A, -B, -C, --until or --files")
    is_readable = pattern is None and sys.stdout.isatty() and not (settings().json or options["files"])
    if (pattern is None or follow) and options["since_ms"] is None and options["files"] is None:
        options["since_ms"] = max(0, (options["until_ms"] or time.time_ns() // 1_000_000) - RECENT_MINUTES * 60_000)
        note(f"showing the last {RECENT_MINUTES} minutes; use --since for more")
    if pattern is None:
        pattern, options["by_time"] = "^", True
    if follow:
        work(lambda cluster: _follow(cluster, pattern, options, is_readable=is_readable))
    else:
        ctx.invoke(grep, pattern=pattern, is_readable=is_readable, **options)
        if pattern[:1].isalnum():  # last, where it is seen
            work(lambda cluster: point_to_model_log(cluster, pattern))


logs.params[4:] = grep.params[1:]

COMMANDS = [logs, grep]
