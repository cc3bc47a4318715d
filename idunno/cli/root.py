# Puts all commands into one group. main.py starts it.
from __future__ import annotations

import sys

import click

from idunno import __version__
from idunno.base.os_errors import naming
from idunno.cli.commands import (
    applications,
    files,
    jobs,
    local_nodes,
    logins,
    logs,
    members,
    models,
    predictions,
    recovery,
    service,
    tokens_and_users,
    top,
    upkeep,
)
from idunno.cli.common.options import Group, command
from idunno.cli.common.running import USAGE
from idunno.cli.overview import Root
from idunno.features.dashboard import cli as dashboard
from idunno.features.doctor import cli as doctor
from idunno.features.tracing import cli as trace
from idunno.features.training import cli as trainings


@click.group("idunno", cls=Root, example="idunno up", invoke_without_command=True)
@click.version_option(__version__, prog_name="idunno")
@click.pass_context
def cli(ctx: click.Context) -> None:
    """A cluster that serves machine-learning models. Alone, `idunno` is a shell."""
    if ctx.invoked_subcommand is not None:
        return
    if sys.stdin.isatty() and sys.stdout.isatty():
        ctx.invoke(shell, keep_going=False)
    click.echo(ctx.get_help(), err=True)
    ctx.exit(USAGE)


@command("shell", example="idunno shell < script")
@click.option("--keep-going", is_flag=True, help="In a script: go on after a line that fails.")
@click.pass_context
def shell(ctx: click.Context, keep_going: bool) -> None:
    """Type these commands without `idunno` in front, with completion and history, or run them line
    by line from a file."""
    from idunno.cli.shell import interact, run_script

    if sys.stdin.isatty():
        ctx.exit(interact(cli))
    with naming("standard input"):
        status = run_script(cli, sys.stdin, keep_going=keep_going)
    ctx.exit(status)


def _fill(root: Group) -> None:
    for found in (
        *local_nodes.COMMANDS,
        *members.COMMANDS,
        *tokens_and_users.COMMANDS,
        *logins.COMMANDS,
        *files.COMMANDS,
        *upkeep.COMMANDS,
        *models.COMMANDS,
        *applications.COMMANDS,
        *predictions.COMMANDS,
        *jobs.COMMANDS,
        *trainings.COMMANDS,
        *recovery.COMMANDS,
        service.service,
        top.top,
        doctor.doctor,
        trace.trace,
        logs.grep,
        dashboard.dashboard,
        shell,
    ):
        root.add_command(found)


_fill(cli)
