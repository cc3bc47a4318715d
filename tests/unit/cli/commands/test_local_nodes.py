# `idunno up`, `down`, `init`, `join` and `node run`: the nodes of this machine.
from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from idunno.node.directory.config import load_config
from tests.unit.cli.support import Terminal


def test_a_cluster_on_this_machine(idunno: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from idunno.node.admin import up_and_down

    calls: list[Any] = []

    def up(
        directory: Path, nodes: int | None, port: int | None, http: int | None, restart: bool, serve: Any, **_: Any
    ) -> dict[str, Any]:
        calls.append((directory, nodes, port, http))
        member = {"name": "n1", "id": "1", "address": "127.0.0.1:7400", "state": "active", "role": "scheduler"}
        member["http"] = "127.0.0.1:8000"
        return {
            "cluster": "c",
            "scheduler": "n1",
            "members": [member],
            "seconds": 1.0,
            "started": 1,
            "restart": restart,
            "gone": ["n2"],
            "outlived": ["n3"],
            "served": {"n1": list(serve)},
            "moved": {"n1": {"own": "127.0.0.1:7999", "now": "127.0.0.1:8000"}},
            "machine_version": 4,
            "held_back": "n4: it does not answer",
        }

    def down(directory: Path, purge: bool) -> dict[str, Any]:
        calls.append((directory, purge))
        return {"stopped": 1, "killed": 0, "purged": purge, "elsewhere": []}

    monkeypatch.setattr(up_and_down, "up", up)
    monkeypatch.setattr(up_and_down, "down", down)
    monkeypatch.setenv("IDUNNO_HOME", str(tmp_path))
    assert idunno.ok("up", "--json").json["members"][0]["name"] == "n1"
    told = idunno.ok("up", "--nodes", "3", "--dir", str(tmp_path / "d"), "--port", "7500", "--serve", "boat@80")
    assert "n1 also serves boat@80" in told.err
    assert "n1 serves HTTP at 127.0.0.1:8000 for now, because its own address 127.0.0.1:7999 is in use" in told.err
    assert f"--adopt --token TOKEN --dir {tmp_path}/d/n3" in told.err
    assert "machine version stays 4: n4: it does not answer" in told.err
    assert f"for other commands to find it: `export IDUNNO_CLUSTER={tmp_path}/d`" in told.err
    assert "http://127.0.0.1:8000/models/NAME" in told.err
    assert "scheduler" in told.out
    assert "n2 is not a member any more" in told.err
    idunno.ok("up", "--cluster", str(tmp_path / "e"))
    assert idunno.ok("down", "--json").json == {"stopped": 1, "killed": 0, "purged": False, "elsewhere": []}
    monkeypatch.setenv("IDUNNO_CLUSTER", str(tmp_path / "f"))
    assert "export" not in idunno.ok("up").err
    assert "export" not in idunno.ok("up", "--dir", str(tmp_path / "f")).err
    calls.pop()
    assert f"1 node of {tmp_path}/f stopped" in idunno.ok("down").out
    assert calls == [
        (tmp_path / "local", None, None, None),
        (tmp_path / "d", 3, 7500, None),
        (tmp_path / "e", None, None, None),
        (tmp_path / "local", False),
        (tmp_path / "f", None, None, None),
        (tmp_path / "f", False),
    ]
    monkeypatch.setenv("IDUNNO_CLUSTER", "10.0.0.1:7400")
    for words in (["up"], ["down"], ["down", "--purge", "--yes"], ["down", "--cluster", "127.0.0.1:7400"]):
        refused = idunno(*words)
        assert (refused.status, "is an address" in refused.error) == (2, True)
    assert len(calls) == 6


def test_a_purge_without_a_terminal_wants_to_hear_which_cluster(idunno: Terminal, cluster: Path) -> None:
    refused = idunno("down", "--purge", stdin="yes\n")
    assert refused.status == 1
    assert "(1 node, " in refused.error
    assert "--yes" in refused.error
    assert cluster.exists()
    assert idunno("down", "--purge", "--json").status == 1
    assert cluster.exists()
    assert (
        f"{cluster} was stopped; its data was deleted: 1 node"
        in idunno.ok("down", "--purge", "--dir", str(cluster)).out
    )
    assert not cluster.exists()


def test_a_purge_by_yes_needs_no_directory(idunno: Terminal, cluster: Path) -> None:
    assert idunno.ok("down", "--purge", "--yes", "--json").json["purged"]
    assert not cluster.exists()


def test_a_purge_on_a_terminal_is_asked_for(idunno: Terminal, cluster: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.cli.commands.local_nodes.can_ask", lambda: True)
    monkeypatch.setattr("idunno.cli.common.running.can_ask", lambda: True)
    questions: list[str] = []

    def confirm(question: str, *, err: bool) -> bool:
        questions.append(question)
        return len(questions) > 1

    monkeypatch.setattr("click.confirm", confirm)
    refused = idunno("down", "--purge", "--dir", str(cluster))
    assert (refused.status, refused.err.splitlines()[-1]) == (1, "nothing was changed")
    assert f"delete the cluster in {cluster} with all its data (1 node, " in questions[0]
    assert cluster.exists()
    idunno.ok("down", "--purge")
    assert not cluster.exists()


def test_one_node_is_no_cluster_to_take_down(idunno: Terminal, cluster: Path) -> None:
    for command, step in (("up", "`idunno node run --dir "), ("down", "Ctrl-C stops it where it runs")):
        refused = idunno(command, "--dir", str(cluster / "n1"))
        assert (refused.status, f"is one node, not a cluster of `idunno up`: {step}" in refused.error) == (1, True)
    (cluster / "cluster.json").write_text("{}")
    refused = idunno("down", "--cluster", str(cluster / "n1"))
    assert f"whole cluster with --dir {cluster}" in refused.error


def test_an_address_that_is_every_one_names_the_option_that_is_missing(idunno: Terminal, tmp_path: Path) -> None:
    refused = idunno("init", "--dir", str(tmp_path / "n"), "--listen", "0.0.0.0:7400")
    assert (refused.status, "`--advertise HOST:PORT`" in refused.error) == (1, True)


def test_adopting_says_where_the_old_files_are(
    idunno: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer = {"name": "n3", "blocks": 1, "quarantined": 0, "aside": "recovered-from-abababab"}
    monkeypatch.setattr("idunno.node.admin.adopt.adopt", lambda *_, **__: answer)
    adopted = idunno.ok("join", "10.0.0.1:7400", "--adopt", "--token", "t", "--dir", str(tmp_path))
    assert f"moved to {tmp_path}/recovered-from-abababab;" in adopted.err


def test_running_a_node_replaces_the_command_line(
    idunno: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ran: list[list[str]] = []
    monkeypatch.setattr(os, "execv", lambda program, arguments: ran.append(arguments))
    idunno.ok("node", "run", "--dir", str(tmp_path), "--seed", "10.0.0.1:7400")
    assert ran[0][1:] == ["-P", "-m", "idunno.node", "--dir", str(tmp_path), "--seed", "10.0.0.1:7400"]


def test_init_and_join_can_be_repeated_only_for_the_same_cluster(idunno: Terminal, tmp_path: Path) -> None:
    node = ["--dir", str(tmp_path / "n"), "--listen", "127.0.0.1:7400", "--json"]
    made = idunno.ok("init", *node, "--exist-ok", "--zone", "rack 1", "--http", "off").json
    assert idunno("init", *node).status == 1
    again = idunno.ok("init", *node, "--exist-ok", "--zone", "other").json
    assert (again["node"], again["existed"]) == (made["node"], True)
    assert (load_config(tmp_path / "n").zone, load_config(tmp_path / "n").http) == ("rack 1", "off")

    join = ["join", "127.0.0.1:7401", *node, "--token", "-"]
    assert idunno(*join, stdin=made["token"]).status == 1
    assert idunno(*join, "--exist-ok", stdin=f"\ufeff{made['token']}\r\n").json == again
    other = idunno.ok("init", *node, "--dir", str(tmp_path / "other")).json
    assert idunno(*join, "--exist-ok", stdin=other["token"]).status == 1
    (tmp_path / "n/log/left").touch()
    assert idunno(*join, "--exist-ok", stdin=made["token"]).status == 1


@pytest.mark.parametrize("wrong", [["--zone", "z" * 64], ["--zone", "a\nb"], ["--http", "8000"]])
def test_a_wrong_setting_makes_no_node(idunno: Terminal, tmp_path: Path, wrong: list[str]) -> None:
    assert idunno("init", "--dir", str(tmp_path / "n"), "--listen", "127.0.0.1:7400", *wrong).error
    assert not (tmp_path / "n").exists()
