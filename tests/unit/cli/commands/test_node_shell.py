# A node that runs as long as its user's shell, and a node of this machine as the way into its
# cluster.
from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from idunno.base.errors import Conflict, InvalidArgument, Unavailable
from idunno.cli.commands import local_join, node_shell
from idunno.cli.common import running
from idunno.cli.root import cli
from idunno.node.admin import background, init_and_join, readiness
from idunno.node.directory import holder
from idunno.node.directory.config import NodeConfig, parse_address, save_config
from idunno.node.directory.identity import DirectoryLock, Identity, new_node_id, write_identity
from idunno.node.members import self_fencing
from tests.unit.cli.support import Terminal

WAITS = "import sys; sys.stdin.read()"
FAILS = "import sys; sys.exit('error: no room on this disk')"


@pytest.fixture(autouse=True)
def own_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`node run --shell` records its node there."""
    monkeypatch.setenv("IDUNNO_HOME", str(tmp_path / "home"))


def a_node(directory: Path, cluster: str = "ab" * 16) -> Path:
    directory.mkdir(parents=True)
    write_identity(directory, Identity(1, cluster, new_node_id()))
    save_config(directory, NodeConfig(name="n1", listen="127.0.0.1:7400"))
    return directory


def run_with(
    program: str, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> tuple[subprocess.Popen[bytes], list[str]]:
    """Run `program` as the node, and a shell that its user leaves at once."""
    started: list[subprocess.Popen[bytes]] = []
    shells: list[str] = []

    def spawn(node: Path, *options: str, attended: bool) -> subprocess.Popen[bytes]:
        assert (node, options, attended) == (directory, ("--seed", "10.0.0.1:7400"), True)
        with open(directory / "logs" / "stderr.log", "ab") as output:
            started.append(subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stderr=output))
        return started[0]

    async def look(node: Path) -> Any:
        return Unavailable("not yet") if program == FAILS else SimpleNamespace()

    def shell(root, chosen, must_end) -> int:
        shells.append(chosen.cluster)
        if program == WAITS:
            assert not must_end()
        else:
            started[0].stdin.close()
            started[0].wait(60)
            assert must_end()
        return 0

    (directory / "logs").mkdir()
    monkeypatch.setattr(background, "spawn", spawn)
    monkeypatch.setattr(readiness, "view_of", look)
    monkeypatch.setattr(node_shell, "interact", shell)
    try:
        assert node_shell.run_with_shell(directory, "10.0.0.1:7400", cli) == 0
    finally:
        assert started[0].returncode is not None
    return started[0], shells


def test_leaving_the_shell_stops_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = a_node(tmp_path / "n")
    node, shells = run_with(WAITS, directory, monkeypatch)
    assert (node.returncode, shells) == (0, [str(directory)])
    told = capsys.readouterr().err.splitlines()
    assert told[0] == f"node n1 is running at 127.0.0.1:7400, member of cluster abababab, data in {directory}"
    assert told[-1] == "node n1 has stopped; its data and its membership are kept"


def test_a_node_that_has_left_is_not_said_to_stay_a_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = a_node(tmp_path / "n")
    monkeypatch.setattr(self_fencing, "has_left", lambda path: path == directory)
    node, _ = run_with(WAITS, directory, monkeypatch)
    assert node.returncode == 0
    assert capsys.readouterr().err.splitlines()[-1] == self_fencing.left_message("n1", "ab" * 16, directory)


def test_a_node_that_cannot_start_says_why_and_no_shell_follows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(Unavailable, match=r"^no room on this disk$"):
        run_with(FAILS, a_node(tmp_path / "n"), monkeypatch)


@pytest.mark.parametrize("end", ["import os; os.kill(os.getpid(), 9)", f"sys.exit({holder.EXIT_AND_RESTART})"])
def test_the_shell_of_a_node_that_died_ends_with_the_command_to_start_it(end, tmp_path, monkeypatch):
    with pytest.raises(Unavailable, match=f"`idunno node run --shell --dir {tmp_path}/n`"):
        run_with(f"{WAITS}; {end}", a_node(tmp_path / "n"), monkeypatch)


def test_the_shell_of_a_node_that_was_stopped_ends_without_an_error(tmp_path, monkeypatch):
    node, _ = run_with(f"{WAITS}; sys.exit(0)", a_node(tmp_path / "n"), monkeypatch)
    assert node.returncode == 0


def test_a_node_runs_without_a_home_to_record_it_in(tmp_path, monkeypatch, capsys):
    (tmp_path / "file").touch()
    monkeypatch.setenv("IDUNNO_HOME", str(tmp_path / "file"))
    node_shell.let_commands_find(a_node(tmp_path / "n"))
    assert f"IDUNNO_CLUSTER={tmp_path}/n" in capsys.readouterr().err


def test_no_shell_is_begun_for_a_node_that_runs_already(tmp_path: Path) -> None:
    lock = DirectoryLock(a_node(tmp_path / "n"))
    lock.take()
    with pytest.raises(Conflict, match="already running this node"):
        node_shell.run_with_shell(tmp_path / "n", None, cli)
    lock.release()


def test_without_a_terminal_the_node_runs_without_a_shell(
    idunno: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ran: list[list[str]] = []
    monkeypatch.setattr("os.execv", lambda program, arguments: ran.append(arguments))
    assert idunno("node", "run", "--shell", "--dir", str(a_node(tmp_path / "n")), stdin="").status == 0
    assert ran[0][-2:] == ["--dir", str(tmp_path / "n")]


# -- joining a node of this machine ----------------------------------------------------------------


def test_a_neighbour_lets_a_node_in_without_a_token(
    idunno: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    joined: list[tuple[Any, ...]] = []

    def join(*words: Any, **_: str) -> dict[str, str]:
        joined.append(words)
        return {"cluster": "c", "node": "1", "name": "n9", "directory": str(words[2])}

    first = a_node(tmp_path / "introducer")
    monkeypatch.setattr(init_and_join, "join", join)
    monkeypatch.setattr(holder, "running_nodes", lambda: [first])
    monkeypatch.setattr(local_join, "free_address", lambda member: f"beside {member}")
    idunno.ok("join", str(first), "--dir", str(tmp_path / "p"))
    idunno.ok("join", "--dir", str(tmp_path / "p"))
    assert [where for where, _ in idunno.asked] == [str(first)] * 4
    assert [asked.id for asked in idunno.fake.world.asked("token.revoke")] == ["5f3a"] * 2
    (address, token, directory, listen, *_), again = joined
    assert again[0] == address
    assert (directory, listen) == (tmp_path / "p", f"beside {address}")
    assert token.startswith("idunno-")
    monkeypatch.setenv("IDUNNO_CLUSTER", str(named := a_node(tmp_path / "named", "cd" * 16)))
    idunno.ok("join", "--dir", str(tmp_path / "p"))
    idunno.ok("join", "--dir", str(tmp_path / "p"), "--cluster", str(first))
    assert [where for where, _ in idunno.asked[4:]] == [str(named)] * 2 + [str(first)] * 2
    assert "--token TOKEN is missing" in idunno("join", "10.0.0.1:7400", "--dir", str(tmp_path / "p")).error


def test_which_cluster_runs_here_is_no_guess(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes: list[Path] = []
    monkeypatch.setattr(holder, "running_nodes", lambda: nodes)
    with pytest.raises(Unavailable, match="no node is running"):
        local_join._running()
    nodes += [a_node(tmp_path / "a"), a_node(tmp_path / "b")]
    assert local_join._running() == tmp_path / "a"
    nodes.append(a_node(tmp_path / "c", "cd" * 16))
    with pytest.raises(Conflict, match=f"2 clusters .*: {tmp_path}/a, {tmp_path}/c$"):
        local_join._running()


def test_a_free_port_is_on_the_way_to_the_member() -> None:
    host, port = parse_address(local_join.free_address("127.0.0.1:7400"))
    assert (host, port > 1023) == ("127.0.0.1", True)
    with pytest.raises(InvalidArgument):
        local_join.free_address("nowhere")


def test_the_shell_of_a_node_is_not_begun_in_a_shell(
    idunno: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ran: list[Path] = []
    monkeypatch.setattr("idunno.cli.commands.local_nodes.can_ask", lambda: True)
    monkeypatch.setattr(running, "in_shell", True)
    monkeypatch.setattr("idunno.node.run.run", lambda path, seed: ran.append(path))
    idunno.ok("node", "run", "--shell", "--dir", str(a_node(tmp_path / "n")))
    assert ran == [tmp_path / "n"]
