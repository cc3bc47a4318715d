# `idunno --help`: all commands, on one screen.
from __future__ import annotations

import pytest

from idunno.cli.overview import BRIEFS, CELL_WIDTH, NAME_WIDTH
from idunno.cli.root import cli
from tests.unit.cli.support import Terminal


def test_every_command_has_its_place_and_a_few_words() -> None:
    assert sorted(BRIEFS) == sorted(cli.commands), "see SECTIONS in idunno/cli/overview.py"
    for name, brief in BRIEFS.items():
        assert len(name) <= NAME_WIDTH - 2
        assert len(brief) <= CELL_WIDTH - NAME_WIDTH - 2, brief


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
