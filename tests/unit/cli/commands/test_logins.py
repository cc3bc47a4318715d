# The clusters that a user has logged in to, as the command line shows them.
from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.logins import local_cluster, log_in
from tests.unit.cli.support import Terminal


def test_logins_are_listed_with_the_one_that_commands_use(
    idunno: Terminal, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("IDUNNO_HOME", str(tmp_path))
    monkeypatch.delenv("IDUNNO_CLUSTER", raising=False)
    assert idunno.ok("logins", "--json").json == []
    log_in(tmp_path, "10.0.0.1:7400")
    row = {"address": "10.0.0.1:7400", "name": "alice", "role": "user", "cluster": "c"}
    assert idunno.ok("logins", "--json").json == [row | {"default": True}]
    assert "10.0.0.1:7400  alice" in idunno.ok("logins").out
    local_cluster(tmp_path, 1)
    assert idunno.ok("logins", "--json").json == [row | {"default": False}]


def test_a_logout_names_what_is_left_in_the_cluster(
    idunno: Terminal, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("IDUNNO_HOME", str(tmp_path))
    log_in(tmp_path, "10.0.0.1:7400")
    done = idunno.ok("logout", "10.0.0.1:7400")
    assert done.out == "logged out of 10.0.0.1:7400\n"
    assert "the name alice stays in use there" in done.err
    assert "not logged in" in idunno("logout", "10.0.0.1:7400").error
