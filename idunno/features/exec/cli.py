"""The command that runs a program in an app's container."""

from __future__ import annotations

import io
import signal
import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING, BinaryIO

import click

from idunno.cli.common import running
from idunno.cli.common.options import MODEL, Section, Text, command, ends_the_line, settings
from idunno.cli.common.running import note, report, usage, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.exec.api import ExecResult


@command(
    "exec",
    section=Section.EVERYDAY,
    brief="run commands in an app",
    example="idunno exec api -- python manage.py createsuperuser\n"
    "idunno exec api -- sh\n"
    "idunno exec rag -- python ingest.py - < documents.jsonl",
    instead_of={
        **dict.fromkeys(("-i", "-t"), "leave out -i and -t: the command gets your input and your terminal"),
        **dict.fromkeys(("-e", "--env"), "set a variable with `idunno exec NAME -- env KEY=VALUE COMMAND`"),
    },
)
@click.argument("name", type=MODEL)
@click.argument("words", type=Text(empty=True), nargs=-1, metavar="-- COMMAND...")
@click.option("--detach", "-d", is_flag=True, help="Return at its start. Its output and status go to the model's log.")
def exec_(name: str, words: tuple[str, ...], detach: bool) -> None:
    """Run a command in a container of NAME, with its variables, secrets and volume.

    It gets standard input, Ctrl-C, and a terminal if you have one. Its exit status is returned, or
    3 if it was cut off. It runs at most once, and ends with this connection unless it is detached.
    See `idunno docs exec`.
    """
    if not ends_the_line(words):  # else the -d of `ls -d` would detach it
        raise usage(f"write the whole command after --, as in `idunno exec {name} -- sh`")
    try:
        outcome = work(lambda cluster: _run(cluster, name, list(words), detach=detach))
    except BrokenPipeError:  # as if it had run here
        click.get_current_context().exit(128 + signal.SIGPIPE)
    if settings().json:
        outputs = {"stdout": outcome.stdout.decode(errors="replace"), "stderr": outcome.stderr.decode(errors="replace")}
        facts = {key: getattr(outcome, key) for key in ("exit_code", "node", "version", "warnings", "error")}
        running.json_line(facts | outputs)
    for warning in outcome.warnings:
        note(f"warning: {warning}")
    if outcome.error:
        report(outcome.error)
    if outcome.exit_code is None:
        note(f"it runs on {outcome.node}; `idunno logs --model {name} --follow` shows its output and its exit status")
    click.get_current_context().exit(outcome.exit_code or 0)


async def _run(cluster: Cluster, name: str, words: list[str], *, detach: bool) -> ExecResult:
    from idunno.features.exec.api import ExecRequest, Size
    from idunno.features.exec.client import terminal
    from idunno.features.exec.client.session import ExecSession

    is_captured = settings().json
    kind = "" if detach or is_captured else terminal.own_terminal()
    is_script = running.in_shell and not sys.stdin.isatty()  # its next lines are commands of idunno
    stdin = io.BytesIO() if is_script else _raw(0, "rb")
    stdout, stderr = (None, None) if is_captured else (_raw(1, "wb"), _raw(2, "wb"))
    session = ExecSession(cluster, stdin, stdout, stderr)
    connected = terminal.with_terminal if kind else terminal.without_terminal
    with ExitStack() as while_it_runs:
        session.on_waiting = note
        session.on_started = lambda: while_it_runs.enter_context(connected(session))
        return await session.run(ExecRequest(name, words, kind, terminal.own_size() if kind else Size(), detach))


def _raw(descriptor: int, mode: str) -> BinaryIO:
    """A standard stream without a buffer, whose lock a blocked thread would hold."""
    return io.FileIO(descriptor, mode, closefd=False)


COMMANDS = (exec_,)
