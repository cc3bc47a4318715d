# Puts all commands into one group. main.py starts it.
from __future__ import annotations

import sys

import click

from idunno import __version__
from idunno.base.os_errors import naming
from idunno.cli.commands import (
    applications,
    docs,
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
from idunno.cli.common.options import Section, command
from idunno.cli.common.running import USAGE
from idunno.cli.overview import Root
from idunno.features.accuracy import cli as accuracy
from idunno.features.audit import cli as audit
from idunno.features.chat import cli as chat
from idunno.features.config import cli as config
from idunno.features.dashboard import cli as dashboard
from idunno.features.doctor import cli as doctor
from idunno.features.domain import cli as domain
from idunno.features.drift import cli as drift
from idunno.features.exec import cli as exec_
from idunno.features.locations import cli as locations
from idunno.features.network import cli as network
from idunno.features.notify import cli as notify
from idunno.features.owners import cli as owners
from idunno.features.schedules import cli as schedules
from idunno.features.secrets import cli as secrets
from idunno.features.streams import cli as streams
from idunno.features.tracing import cli as trace
from idunno.features.training import cli as trainings
from idunno.features.trial import cli as trial
from idunno.features.volumes import cli as volumes


@click.group("idunno", cls=Root, example="idunno up", invoke_without_command=True)
@click.version_option(__version__, prog_name="idunno")
@click.pass_context
def cli(ctx: click.Context) -> None:
    """A cluster that serves ML models and web apps. `idunno` alone opens a shell."""
    if ctx.invoked_subcommand is not None:
        return
    if sys.stdin.isatty() and sys.stdout.isatty():
        ctx.invoke(shell, keep_going=False)
    click.echo(ctx.get_help(), err=True)
    ctx.exit(USAGE)


@command(
    "shell",
    section=Section.TOOLS,
    brief="interactive shell",
    example="idunno shell < script",
    if_named="`idunno exec {name} -- sh` opens a shell in an app's container",
)
@click.option("--keep-going", is_flag=True, help="In a script, continue after a line fails.")
@click.pass_context
def shell(ctx: click.Context, keep_going: bool) -> None:
    """Start an interactive shell with completion and history, or run a script from standard input.
    Commands are typed without `idunno`."""
    from idunno.cli.common.shell import interact, run_script

    if sys.stdin.isatty():
        ctx.exit(interact(cli))
    with naming("standard input"):
        status = run_script(cli, sys.stdin, keep_going=keep_going)
    ctx.exit(status)


# Within a section, `idunno --help` lists the commands in this order.
for _module in (
    local_nodes,
    trial,
    models,
    predictions,
    chat,
    jobs,
    locations,
    config,
    exec_,
    volumes,
    secrets,
    schedules,
    trainings,
    applications,
    drift,
    streams,
    accuracy,
    owners,
    members,
    top,
    dashboard,
    doctor,
    domain,
    notify,
    service,
    logins,
    tokens_and_users,
    network,
    recovery,
    files,
    upkeep,
    logs,
    trace,
    audit,
    docs,
):
    for _command in _module.COMMANDS:
        cli.add_command(_command)
cli.add_command(shell)
