# `idunno --help`: all commands, on one screen.
from __future__ import annotations

import re

import pytest

from idunno.cli.overview import CELL_WIDTH, GUESSES, IN_PAGE, NAME_WIDTH
from idunno.cli.root import cli
from tests.unit.cli.support import Terminal

BRIEFS = {name: command.short_help or "" for name, command in cli.commands.items() if not command.hidden}


def test_every_command_declares_a_section_and_a_brief_that_fits() -> None:
    for name, brief in BRIEFS.items():
        assert cli.commands[name].section is not None, name  # type: ignore[attr-defined]
        assert len(name) <= NAME_WIDTH - 2
        assert 0 < len(brief) <= CELL_WIDTH - NAME_WIDTH - 2, name


def test_everyday_commands_come_first(idunno: Terminal) -> None:
    lines = idunno.ok("--help").out.splitlines()
    first, second, *_ = (at for at, line in enumerate(lines) if line.endswith(":"))
    assert {"up", "try", "deploy", "predict", "infer", "config", "rollback", "exec"} <= {
        cell for line in lines[first + 1 : second] for cell in re.split(" {2,}", line)
    }


@pytest.mark.parametrize(("columns", "lines"), [(80, 59), (200, 59), (50, 102)])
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


@pytest.mark.parametrize(
    ("guess", "meant"),
    [
        ("serve", "deploy"),
        ("pull", "deploy"),
        ("list", "models"),
        ("ps", "jobs"),
        ("ps", "models"),
        ("apps", "models"),
        ("apps:info", "models"),
        ("env", "config"),
        ("ssh", "exec"),
        ("run", "exec"),
        ("run", "predict"),
        ("rm", "undeploy"),
        ("kill", "down"),
        ("batch", "infer"),
        ("score", "infer"),
    ],
)
def test_a_command_of_another_tool_points_to_ours(idunno: Terminal, guess: str, meant: str) -> None:
    for outcome in (idunno(guess, "digits", "--port", "1"), idunno("shell", stdin=f"help {guess}\n")):
        assert outcome.status == 2
        assert f"`{meant}` ({BRIEFS[meant]})" in outcome.error


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("help", "idunno --help"),
        ("help deploy", "idunno deploy --help"),
        ("open", "idunno models NAME"),
        ("open api", "idunno models api"),
        ("releases --app api", "idunno models NAME"),
        ("status api", "idunno models api"),
        ("status --check api", "idunno models api"),
        ("versions api", "idunno models api"),
        ("shell api", "idunno exec api -- sh"),
        ("exec -e A=1 api sh", "idunno exec NAME -- env KEY=VALUE COMMAND"),
        ("exec api ls -d data", "idunno exec api -- sh"),
        ("exec api git log -- app.py", "idunno exec api -- sh"),
        ("top api", "idunno models api"),
        ("dashboard api", "idunno models api"),
        ("app ls", "idunno models"),
        ("app show api", "idunno models"),
    ],
)
def test_a_guess_about_an_app_names_the_command_to_run(idunno: Terminal, line: str, meant: str) -> None:
    assert f"`{meant}`" in idunno(*line.split()).err


@pytest.mark.parametrize(("command", "meant"), [("stop", "down"), ("start", "up")])
def test_stop_and_start_without_a_name_point_to_the_commands_for_a_cluster(idunno, command, meant) -> None:
    outcome = idunno(command)
    assert outcome.status == 2
    assert f"`{meant}` ({BRIEFS[meant]})" in outcome.error


def test_guesses_are_not_commands_and_point_to_commands() -> None:
    assert not cli.commands.keys() & " ".join(IN_PAGE).split()
    for words, names in GUESSES.items():
        assert not cli.commands.keys() & words.split()
        assert cli.commands.keys() >= set(names)


def test_every_output_option_has_its_short_form() -> None:
    options = [one.opts for command in cli.commands.values() for one in command.params if "--output" in one.opts]
    assert options
    assert all("-o" in names for names in options)


def test_an_unknown_short_option_names_the_long_one(idunno: Terminal) -> None:
    assert "try --web or --warm or --workers or --weight;" in idunno("deploy", "digits", "m.onnx", "-w", "2").error
    assert "write --" not in idunno("status", "-x").error
    assert "write --" in idunno("get", "-copy.txt", "local").error
