# From WHERE, as a user writes it, to endpoints.
from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from idunno.base.errors import Corrupt, InvalidArgument, Unauthenticated, Unavailable
from idunno.client.connection.locate import (
    SocketEndpoint,
    TcpEndpoint,
    home,
    locate,
    parse_address,
    remember,
    remember_node,
)
from idunno.node.directory.identity import DirectoryLock
from tests.support.logins import local_cluster, log_in, node


def labels(where: str | Path | None, environ: dict[str, str]) -> list[str]:
    return [endpoint.label for endpoint in locate(where, environ).endpoints]


def test_the_directory_of_an_up_means_any_of_its_nodes_in_the_order_of_their_numbers(tmp_path: Path) -> None:
    for number in (10, 2, 1):
        node(tmp_path / f"n{number}")
    node(tmp_path / "n3", runs=False)
    (tmp_path / "notes").mkdir()
    assert labels(tmp_path, {}) == ["n1", "n2", "n10"]


def test_the_directory_of_a_node_means_that_node_alone(tmp_path: Path) -> None:
    for number in (1, 2):
        node(tmp_path / f"n{number}")
    assert locate(tmp_path / "n2", {}).endpoints == (SocketEndpoint(tmp_path / "n2" / "node.sock", "n2"),)


def test_the_order_is_what_is_given_then_the_environment_then_the_local_cluster(tmp_path: Path) -> None:
    local_cluster(tmp_path / "home", 1)
    node(tmp_path / "other" / "n7")
    node(tmp_path / "given" / "n9")
    environ = {"IDUNNO_HOME": str(tmp_path / "home")}
    assert labels(None, environ) == ["n1"]
    environ["IDUNNO_CLUSTER"] = str(tmp_path / "other")
    assert labels(None, environ) == ["n7"]
    assert labels(tmp_path / "given", environ) == ["n9"]
    assert home({}) == Path.home() / ".idunno"


@pytest.mark.parametrize("where", ["nowhere", "./also/nowhere", "/tmp/nowhere:7400"])
def test_a_directory_that_is_not_there_is_named_with_the_next_step(where: str) -> None:
    with pytest.raises(Unavailable, match=f"no cluster at {where}: run `idunno up`, or choose another cluster: "):
        locate(where, {})


def test_an_empty_directory_is_no_cluster(tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="no cluster at"):
        locate(tmp_path, {})


def test_a_cluster_that_does_not_run_says_how_to_start_it(tmp_path: Path) -> None:
    node(tmp_path / "c" / "n1", runs=False)
    with pytest.raises(Unavailable, match=f"is not running \\(0 of 1 nodes\\): run `idunno up --dir {tmp_path}/c`"):
        locate(tmp_path / "c", {})
    with pytest.raises(Unavailable, match=f"start it with `idunno node run --dir {tmp_path}/c/n1`"):
        locate(tmp_path / "c" / "n1", {})


def test_where_no_cluster_is_the_error_names_one_that_runs_elsewhere(tmp_path: Path) -> None:
    at_home, other = tmp_path / "home", tmp_path / "my cluster"
    remember(at_home, other)
    node(other / "n1")
    with pytest.raises(Unavailable, match=f"no cluster at .*: `export IDUNNO_CLUSTER='{other}'`"):
        locate(None, {"IDUNNO_HOME": str(at_home)})
    (other / "n1" / "node.sock").unlink()
    with pytest.raises(Unavailable) as caught:
        locate(None, {"IDUNNO_HOME": str(at_home)})
    assert "export" not in str(caught.value)


def test_an_address_of_the_local_cluster_means_that_cluster(tmp_path: Path) -> None:
    local_cluster(tmp_path)
    environ = {"IDUNNO_HOME": str(tmp_path)}
    assert labels("127.0.0.1:7401", environ) == ["n1", "n2", "n3"]
    assert labels("localhost:7400", environ) == ["n1", "n2", "n3"]


def test_an_address_without_a_login_names_the_command_that_makes_one(tmp_path: Path) -> None:
    local_cluster(tmp_path)
    for where in ("127.0.0.1:7500", "10.0.0.1:7400", "[::1]:7999"):
        with pytest.raises(Unauthenticated, match="run `idunno login"):
            locate(where, {"IDUNNO_HOME": str(tmp_path)})


def test_a_login_knows_the_other_members_too(tmp_path: Path) -> None:
    login = log_in(tmp_path, "10.0.0.1:7400", members=["10.0.0.1:7400", "10.0.0.2:7400"])
    place = locate("10.0.0.1:7400", {"IDUNNO_HOME": str(tmp_path)})
    assert place.login == login
    assert place.endpoints == (TcpEndpoint("10.0.0.1", 7400, "10.0.0.1:7400"), TcpEndpoint("10.0.0.2", 7400, "n2"))
    by_another = locate("10.0.0.2:7400", {"IDUNNO_HOME": str(tmp_path)})
    assert by_another.login == login
    assert by_another.endpoints == (TcpEndpoint("10.0.0.2", 7400, "10.0.0.2:7400"), TcpEndpoint("10.0.0.1", 7400, "n1"))
    (login / "cluster.json").write_text("{")
    with pytest.raises(Corrupt, match="is damaged"):
        locate("10.0.0.1:7400", {"IDUNNO_HOME": str(tmp_path)})


def test_localhost_is_the_machine_that_one_has_logged_in_to_as_127_0_0_1(tmp_path: Path) -> None:
    login = log_in(tmp_path, "127.0.0.1:7400", members=["127.0.0.1:7400"])
    place = locate("localhost:7400", {"IDUNNO_HOME": str(tmp_path)})
    assert (place.login, place.endpoints[0]) == (login, TcpEndpoint("localhost", 7400, "localhost:7400"))
    with pytest.raises(Unavailable, match="you have no cluster at localhost:7401"):
        locate("localhost:7401", {"IDUNNO_HOME": str(tmp_path)})


def test_the_only_cluster_one_has_logged_in_to_is_the_default_where_no_other_is(tmp_path: Path) -> None:
    environ = {"IDUNNO_HOME": str(tmp_path)}
    log_in(tmp_path, "10.0.0.1:7400", seconds_ago=60)
    assert labels(None, environ) == ["10.0.0.1:7400"]
    log_in(tmp_path, "10.0.0.2:7400")  # the same cluster by another node: the last login counts
    assert labels(None, environ) == ["10.0.0.2:7400"]
    log_in(tmp_path, "10.1.1.1:7400", cluster="d", seconds_ago=90)
    with pytest.raises(Unavailable, match=r"set \$IDUNNO_CLUSTER to 10.0.0.2:7400 or 10.0.0.1:7400 or 10.1.1.1:7400"):
        locate(None, environ)
    local_cluster(tmp_path, 1)
    assert labels(None, environ) == ["n1"]
    (tmp_path / "logins" / "10.0.0.1_7400" / "cluster.json").write_text("{")  # which is none of the local one's concern
    assert labels(None, environ) == ["n1"]


def test_a_stopped_local_cluster_stays_the_default_and_the_error_names_the_logins(tmp_path: Path) -> None:
    node(tmp_path / "local" / "n1", runs=False)
    log_in(tmp_path, "10.0.0.1:7400")
    with pytest.raises(Unavailable, match=r"run `idunno up --dir .*`; .* set \$IDUNNO_CLUSTER to 10.0.0.1:7400"):
        locate(None, {"IDUNNO_HOME": str(tmp_path)})


@pytest.mark.parametrize(
    ("where", "step"),
    [
        ("127.0.0.1:7400", "run `idunno up` to start one; if it is another user's, .* `idunno login 127.0.0.1:7400"),
        ("127.0.0.1", "write HOST:PORT, for example 127.0.0.1:7400"),
        ("localhost", "write HOST:PORT, for example localhost:7400"),
        ("http://gpu-1:8000/", "write HOST:PORT, for example gpu-1:7400"),
        ("7401", "write HOST:PORT, for example 127.0.0.1:7401"),
    ],
)
def test_what_almost_names_a_cluster_is_told_what_is_missing(where: str, step: str, tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match=step):
        locate(where, {"IDUNNO_HOME": str(tmp_path)})


def test_addresses() -> None:
    assert parse_address("[::1]:80") == ("::1", 80)
    for bad in ("host", "host:0", "host:65536", "a b:1", ":1"):
        with pytest.raises(InvalidArgument, match="write HOST:PORT"):
            parse_address(bad)


def test_somebody_without_a_home_is_told_what_to_set(monkeypatch: pytest.MonkeyPatch) -> None:
    def nowhere() -> Path:
        raise RuntimeError("Could not determine home directory.")

    monkeypatch.setattr(Path, "home", nowhere)
    assert home({"IDUNNO_HOME": "/x"}) == Path("/x")
    with pytest.raises(InvalidArgument, match=r"set \$IDUNNO_HOME"):
        home({})


def test_the_cluster_of_another_user_is_reached_by_a_login(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node(tmp_path / "n1")
    stat = os.stat

    def refused(path: Path, **options) -> os.stat_result:
        if Path(path).parent.name == "n1":
            raise PermissionError(13, "Permission denied", str(path))
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", refused)
    for where in (tmp_path, tmp_path / "n1"):
        with pytest.raises(Unauthenticated, match=r"belongs to another user; .*idunno login"):
            locate(where, {})


@pytest.fixture
def shell_node(tmp_path):
    """Starts a node as `node run --shell` does, with tmp_path as HOME. Returns its lock."""
    locks = []

    def start(name, cluster="ours"):
        directory = node(tmp_path / name)
        (directory / "ca.pem").write_text(cluster)
        remember_node(tmp_path, f"id-{len(locks)}", directory)
        locks.append(DirectoryLock(directory))
        locks[-1].take()
        return locks[-1]

    yield start
    for lock in locks:
        lock.release()


def test_the_nodes_of_shells_are_found_while_they_run(shell_node, tmp_path):
    environ = {"IDUNNO_HOME": str(tmp_path)}
    node(tmp_path / "local" / "n1", runs=False)
    first, second = shell_node("introducer"), shell_node("process")
    assert labels(None, environ) == ["introducer", "process"]
    first.release(for_good=False)
    assert labels(None, environ) == ["process"]
    second.release()
    with pytest.raises(Unavailable, match="idunno up"):
        locate(None, environ)


def test_a_login_and_a_running_local_cluster_come_before_the_nodes_of_shells(shell_node, tmp_path):
    environ = {"IDUNNO_HOME": str(tmp_path)}
    shell_node("introducer")
    log_in(tmp_path, "10.0.0.1:7400")
    assert labels(None, environ) == ["10.0.0.1:7400"]
    local_cluster(tmp_path, 1)
    assert labels(None, environ) == ["n1"]


def test_the_user_chooses_between_the_shells_of_two_clusters(shell_node, tmp_path):
    shell_node("a")
    shell_node("b", cluster="another")
    with pytest.raises(Unavailable, match=f"IDUNNO_CLUSTER={tmp_path}/a.*IDUNNO_CLUSTER={tmp_path}/b"):
        locate(None, {"IDUNNO_HOME": str(tmp_path)})


def test_deleted_and_replaced_nodes_are_forgotten(shell_node, tmp_path):
    for name in ("deleted", "replaced"):
        shell_node(name).release()
        shutil.rmtree(tmp_path / name)
    shell_node("replaced")
    assert [link.resolve().name for link in (tmp_path / "nodes").iterdir()] == ["replaced"]
