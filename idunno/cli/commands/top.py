# `idunno top`.
from __future__ import annotations

import sys

import click

from idunno.cli.common.options import FOR_ONE, Section, command, settings
from idunno.cli.common.running import result, work


@command("top", section=Section.CLUSTER, brief="watch the cluster live", example="idunno top", if_named=FOR_ONE)
@click.option(
    "--every",
    type=click.IntRange(1, 3600),
    default=1,
    show_default=True,
    metavar="SECONDS",
    help="The refresh interval.",
)
def top(every: int) -> None:
    """Show machines, models and jobs live, until q is pressed. Without a terminal, print them
    once.

    Latency and `errors` cover the last minute. `bad` counts the callers' mistakes apart."""
    from rich.console import Console

    from idunno.cli.commands.top_loop import poll, watch
    from idunno.cli.common.top_screen import screen

    if sys.stdin.isatty() and sys.stdout.isatty() and not settings().json:
        work(lambda cluster: watch(cluster, every))
        return
    snapshot = work(poll)
    result(snapshot, lambda: Console(width=None if sys.stdout.isatty() else 200).print(screen(snapshot, None)))


COMMANDS = [top]
