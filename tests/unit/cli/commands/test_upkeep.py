# `idunno trash`, `retain` and `repair`: what the store keeps, deletes and fixes.
from __future__ import annotations

import click
import pytest

from tests.unit.cli.support import Terminal


def test_a_folder_comes_back_from_the_trash(idunno: Terminal) -> None:
    for name in ("fold/a", "fold/b/c", "fold/d", "folder"):
        idunno.fake.world.put(name, b"1")
        idunno.ok("delete", name)
    hint = "fold is a folder; to restore everything below it: `idunno trash restore fold/`"
    assert idunno("trash", "restore", "fold").error == f"error: {hint}"
    assert idunno.ok("trash", "restore", "fold/", "--json").json == {"files": 3, "versions": 3, "refused": {}}
    assert list(idunno.fake.world.files) == ["fold/a", "fold/b/c", "fold/d"]
    nothing = idunno("trash", "restore", "fold/")
    assert (nothing.status, "the trash has nothing below fold/" in nothing.error) == (1, True)


def test_a_beginning_of_names_is_not_taken_for_a_folder_unasked(
    idunno: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What leaves the trash is gone: `trash empty log` without the / takes logbook, too."""
    questions: list[str] = []

    def refuse(question: str, **options: object) -> None:
        questions.append(question)
        raise click.Abort

    for name in ("log/a", "logbook", "logs/b", "new"):
        idunno.fake.world.put(name, b"1")
        idunno.ok("delete", name)
    assert idunno("trash", "empty", "log").status == 2
    monkeypatch.setattr("idunno.cli.common.running.can_ask", lambda: True)
    monkeypatch.setattr(click, "confirm", refuse)
    assert idunno("trash", "empty", "log").status == 130
    assert "logbook and 1 more" in questions[0]
    for prefix in ("", "log/", "logbook", "new"):
        idunno("trash", "empty", prefix)
    assert len(questions) == 1
    assert "all names that begin with log," in idunno.ok("retain", "log", "--versions", "1").err
    assert idunno.ok("retain", "log/", "--versions", "1").err == ""


def test_what_cannot_be_restored_keeps_the_rest_of_its_folder_from_nothing(idunno: Terminal) -> None:
    for name in ("fold/a", "fold/b", "fold/c"):
        idunno.fake.world.put(name, b"1")
        idunno.ok("delete", name)
    idunno.fake.world.put("fold/a", b"new")
    outcome = idunno("trash", "restore", "fold/")
    assert (outcome.status, outcome.out) == (1, "2 files below fold/ restored\n")
    assert (
        outcome.error
        == "error: 1 file below fold/ could not be restored, the first because: fold/a was begun anew since"
    )
    assert sorted(idunno.fake.world.files) == ["fold/a", "fold/b", "fold/c"]


def test_repair_tells_how_many_copies_are_missing(idunno: Terminal) -> None:
    idunno.fake.world.lost_files = ["a", "b"]
    assert idunno.ok("repair").out.startswith("8 copies are missing, of 2 blocks; ")


def test_usage_errors_are_one_sentence(idunno: Terminal) -> None:
    assert "error: Missing argument 'PREFIX'; see `idunno retain --help`" in idunno("retain").err
