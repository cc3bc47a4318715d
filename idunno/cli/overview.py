# `idunno --help`, and `help` in the shell: all commands on one screen.
#
# Rule: each top-level command declares its `section` and a `brief`, short enough for two commands
#       to fit on a line. `idunno COMMAND --help` has the details.
from __future__ import annotations

from typing import Any, Final

import click

from idunno.cli.common.options import Command, Group, Section, as_name

NAME_WIDTH: Final = 14
CELL_WIDTH: Final = 38
INDENT: Final = 2
"""In characters. Two commands then take 78, which is the width that click uses of a terminal."""
COMMON: Final = "Options: --json, --cluster WHERE, --timeout SECONDS, --help, --version."
GUESSES: Final = {
    "serve load create add register launch": ("deploy",),
    "apps deployments services sites": ("models",),
    "env vars settings scale hosts": ("config",),
    "secrets": ("secret", "config"),
    "volumes": ("volume",),
    "domains certs": ("domain", "config"),
    "revert undo": ("rollback",),
    "tail log": ("logs",),
    "stats df du": ("models", "status", "top"),
    "pull": ("deploy", "get"),
    "list ps": ("models", "jobs", "members", "ls"),
    "run": ("exec", "predict", "infer", "node"),
    "ssh console enter attach sh bash migrate": ("exec",),
    "generate invoke call query": ("predict",),
    "batch score submit": ("infer", "predict"),
    "rm del destroy": ("undeploy", "delete", "forget", "remove"),
    "unload": ("stop", "undeploy"),
    "server": ("up", "deploy", "node"),
    "kill": ("stop", "down", "undeploy", "cancel"),
    "show describe inspect info": ("models", "explain", "status"),
    "health": ("status", "doctor"),
    "nodes workers": ("members", "assignments"),
    "cp push upload": ("put", "get"),
    "cat download": ("get", "results"),
    "backup": ("snapshot",),
    "ui": ("dashboard",),
}
"""Commands of similar tools, and the commands that do their work here."""
IN_PAGE: Final = {"open url urls browse": "URLs", "releases history revisions": "versions"}
"""Commands of similar tools, and the part of `idunno models NAME` that they would show."""


class Root(Group):
    """The group of all commands."""

    def resolve_command(self, ctx: click.Context, args: list[str]) -> tuple[Any, Any, list[str]]:
        if args[0] not in self.commands and not ctx.resilient_parsing and (advice := self._advice(*args)):
            ctx.fail(f"No such command {args[0]!r}: {advice}")
        return super().resolve_command(ctx, args)

    def _advice(self, guess: str, following: str = "", *_: str) -> str:
        """What to run in place of another tool's command; "" if it is none."""
        if guess == "help":
            asked = f"idunno {following} --help" if following in self.commands else "idunno COMMAND --help"
            return f"try `{asked}`, or `idunno docs` for the manual"
        guess = guess.partition(":")[0]  # as in Heroku's `config:set`
        for words, part in IN_PAGE.items():
            if guess in words.split():
                return f"`idunno models {as_name(following)}` shows the {part} of an app or model"
        names = next((names for words, names in GUESSES.items() if guess in words.split()), ())
        meant = " or ".join(f"`{name}` ({self.commands[name].short_help})" for name in names)
        return meant and f"try {meant}"

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_commands(ctx, formatter)
        formatter.write_paragraph()
        formatter.write_text(COMMON)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        a_line = max(1, (formatter.width - INDENT) // CELL_WIDTH)
        formatter.write_paragraph()
        for section in Section:
            formatter.write(f"{section.value}:\n")
            cells = [
                f"{name:<{NAME_WIDTH}}{found.short_help}".ljust(CELL_WIDTH)
                for name, found in self.commands.items()
                if isinstance(found, Command) and found.section is section
            ]
            for at in range(0, len(cells), a_line):
                formatter.write(f"{' ' * INDENT}{''.join(cells[at : at + a_line]).rstrip()}\n")
