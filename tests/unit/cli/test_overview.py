# `idunno --help`: all commands, on one screen.
from __future__ import annotations

import pytest

from idunno.cli.overview import CELL_WIDTH, NAME_WIDTH
from idunno.cli.root import cli
from tests.unit.cli.support import Terminal

BRIEFS = {name: command.short_help or "" for name, command in cli.commands.items() if not command.hidden}


def test_every_command_declares_a_section_and_a_brief_that_fits() -> None:
    for name, brief in BRIEFS.items():
        assert cli.commands[name].section is not None, name  # type: ignore[attr-defined]
        assert len(name) <= NAME_WIDTH - 2
        assert 0 < len(brief) <= CELL_WIDTH - NAME_WIDTH - 2, name


def test_models_come_first(idunno: Terminal) -> None:
    lines = idunno.ok("--help").out.splitlines()
    first = next(at for at, line in enumerate(lines) if line.endswith(":"))
    assert lines[first] == "Models and jobs:"
    assert lines[first + 1].split()[0] == "deploy"


@pytest.mark.parametrize(("columns", "lines"), [(80, 50), (200, 50), (50, 90)])
def test_the_overview_fits_a_terminal_and_cuts_nothing(
    idunno: Terminal, monkeypatch: pytest.MonkeyPatch, columns: int, lines: int
) -> None:
    monkeypatch.setenv("COLUMNS", str(columns))
    text = idunno.ok("--help").out.splitlines()
    assert len(text) <= lines
    assert max(map(len, text)) <= min(columns, 80)
    assert not any("..." in line for line in text[1:])  # the first shows the usage
    for brief in BRIEFS.values():
        assert sum(brief in line for line in text) == 1


def test_commands_below_a_command_are_told_in_whole_sentences(idunno: Terminal) -> None:
    text = " ".join(idunno.ok("trash", "--help").out.split())
    for command in cli.commands["trash"].commands.values():  # type: ignore[attr-defined]
        assert command.help.split(".")[0] in text
