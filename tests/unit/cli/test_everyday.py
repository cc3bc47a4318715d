"""An everyday command starts without the others."""

from __future__ import annotations

from itertools import chain

import pytest

from idunno.cli.common.running import run
from idunno.cli.everyday import MODULES, load_commands
from idunno.cli.root import cli


@pytest.mark.parametrize("name", list(chain(*MODULES.values())))
def test_its_help_and_usage_errors_are_the_same(name, capsys, monkeypatch):
    monkeypatch.setattr("gc.set_threshold", lambda _: None)
    for words in ([name, "--help"], [name, "--wrong"]):
        alone = run(words, load_commands(words)), capsys.readouterr()
        assert alone == (run(words, cli), capsys.readouterr())


@pytest.mark.parametrize("words", [[], ["--help"], ["--json", "status"], ["statsu"], ["shell"]])
def test_any_other_line_gets_all_commands(words):
    assert load_commands(words) is cli
