# `idunno --help`, and `help` in the shell: all commands on one screen.
#
# Rule 1: every command of root.py is listed here, in the groups of docs/commands.md. Its
#         description is so short that two commands fit on a line. `idunno COMMAND --help` has the
#         rest.
from __future__ import annotations

from typing import Final

import click

from idunno.cli.common.options import Group

NAME_WIDTH: Final = 14
CELL_WIDTH: Final = 38
INDENT: Final = 2
"""In characters. Two commands then take 78, which is the width that click uses of a terminal."""
COMMON: Final = (
    "Every command takes --json, --cluster WHERE, --timeout SECONDS and --help, which says more about "
    "it. `idunno --version` shows the version."
)

SECTIONS: Final[dict[str, dict[str, str]]] = {
    "Clusters and nodes": {
        "up": "start a local cluster",
        "down": "stop it",
        "status": "is it healthy, and why",
        "dashboard": "a link for the browser",
        "top": "the same, live",
        "doctor": "check the machines",
        "members": "nodes and their states",
        "init": "make a new cluster",
        "join": "add this machine to it",
        "node": "run a node",
        "service": "start a node at boot",
        "login": "use a remote cluster",
        "logins": "remote clusters in use",
        "logout": "log out of one",
        "pause": "give a node no work",
        "resume": "give it work again",
        "leave": "drain a node for good",
        "remove": "remove a dead node",
        "token": "let nodes and users in",
        "users": "users with access",
        "snapshot": "back up the metadata",
        "restore": "bring a snapshot back",
        "recover": "when voters are lost",
        "upgrade": "after a new release",
        "clock": "the cluster's time",
        "dump": "state for a bug report",
    },
    "Files": {
        "put": "store a file or folder",
        "get": "fetch a file or folder",
        "ls": "list files",
        "versions": "versions of a file",
        "get-versions": "its last K in one file",
        "where": "nodes that have a file",
        "store": "files that a node has",
        "delete": "move it to the trash",
        "trash": "what was deleted",
        "retain": "how long versions stay",
        "repair": "copies still missing",
        "scrub": "read all copies again",
    },
    "Models and jobs": {
        "deploy": "serve a model",
        "rollback": "go a version back",
        "promote": "let a canary serve",
        "undeploy": "stop serving it",
        "models": "models and workers",
        "app": "pipelines and splits",
        "apply": "make it as a file says",
        "export": "write that file",
        "predict": "ask one, at once",
        "infer": "run data through one",
        "jobs": "your jobs",
        "results": "answers of a job",
        "cancel": "stop a job",
        "forget": "remove a finished job",
        "train": "train one on a worker",
        "trainings": "your trainings",
        "rates": "queries per second",
        "times": "seconds per query",
        "batch-size": "queries per task",
        "assignments": "what each worker does",
        "explain": "why something waits",
    },
    "Logs and shell": {
        "grep": "search the nodes' logs",
        "trace": "where the time went",
        "shell": "commands line by line",
    },
}

BRIEFS: Final = {name: brief for briefs in SECTIONS.values() for name, brief in briefs.items()}


class Root(Group):
    """The group of all commands."""

    def add_command(self, cmd: click.Command, name: str | None = None) -> None:
        super().add_command(cmd, name)
        cmd.short_help = BRIEFS.get(name or cmd.name or "")

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_commands(ctx, formatter)
        formatter.write_paragraph()
        formatter.write_text(COMMON)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        a_line = max(1, (formatter.width - INDENT) // CELL_WIDTH)
        formatter.write_paragraph()
        for title, briefs in SECTIONS.items():
            formatter.write(f"{title}:\n")
            cells = [
                f"{name:<{NAME_WIDTH}}{brief}".ljust(CELL_WIDTH)
                for name, brief in briefs.items()
                if name in self.commands
            ]
            for at in range(0, len(cells), a_line):
                formatter.write(f"{' ' * INDENT}{''.join(cells[at : at + a_line]).rstrip()}\n")
