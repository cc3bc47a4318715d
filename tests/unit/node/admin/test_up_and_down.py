# `idunno up` that was killed while it made the cluster: called again, it makes a whole one.
from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from idunno.base.errors import Conflict, DeadlineExceeded, Incompatible, InvalidArgument, Unavailable
from idunno.base.ids import NodeId
from idunno.coordinator.api import STATUS, UPGRADE, Member, StatusResponse, Succession, UpgradeResponse
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.node.admin import init_and_join, local_ports, readiness, up_and_down
from idunno.node.admin.background import last_output
from idunno.node.directory.config import load_config
from idunno.node.directory.identity import BOOT_FILE, MADE, UP_FILE, Identity, load_identity, write_identity
from idunno.node.members.recovered_cluster import RECOVERED_FILE, encode_succession
from idunno.node.members.self_fencing import LEFT_PATH, has_left


class Killed(BaseException):
    """The process ends here."""


@pytest.fixture
def up(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Callable[[], dict[str, Any]]:
    """`idunno up --nodes 3` without the processes."""

    async def ready(nodes: list[Path], *_: object) -> tuple[list[object], str, str, list[str]]:
        return [], nodes[0].name, load_identity(nodes[0]).cluster, []

    monkeypatch.setattr(up_and_down, "NodeForks", nullcontext)
    monkeypatch.setattr(up_and_down, "until_ready", ready)
    monkeypatch.setattr(local_ports, "bind_problem", lambda host, port: "it is in use" * (port == 8001))
    monkeypatch.setattr(up_and_down, "_check_port", lambda config: None)
    return lambda: up_and_down.up(tmp_path / "cluster", 3, 7400)


def killed_at(what: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """kill -9 at the identity number `what` from 0."""
    written = 0

    def write(directory: Path, identity: Identity) -> None:
        nonlocal written
        if written == what:
            raise Killed
        written += 1
        write_identity(directory, identity)

    monkeypatch.setattr(init_and_join, "write_identity", write)


@pytest.mark.parametrize("identities", [0, 1, 2])
@pytest.mark.sampled
def test_a_cluster_that_was_half_made_is_made_again(
    identities: int, up: Callable[[], dict[str, Any]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        killed_at(identities, patch)
        with pytest.raises(Killed):
            up()
    assert up()["started"] == 3
    nodes = up_and_down.existing_nodes(tmp_path / "cluster")
    assert [node.name for node in nodes] == ["n1", "n2", "n3"]
    assert len({load_identity(node).cluster for node in nodes}) == 1
    assert (tmp_path / "cluster" / UP_FILE).exists()
    assert not (tmp_path / "cluster" / up_and_down.UNFINISHED_FILE).exists()


def test_a_node_that_has_run_is_never_removed(up: Callable[[], dict[str, Any]], tmp_path: Path) -> None:
    made = up()["cluster"]
    (tmp_path / "cluster" / up_and_down.UNFINISHED_FILE).write_text("n1\nn2\nn3")
    (tmp_path / "cluster" / "n2" / BOOT_FILE).write_text("1")
    assert up()["cluster"] == made


@pytest.mark.slow
def test_a_purge_deletes_what_up_made_and_nothing_else(up: Callable[[], dict[str, Any]], tmp_path: Path) -> None:
    cluster = tmp_path / "cluster"
    up()
    assert up_and_down.down(cluster, purge=True) == {
        "stopped": 0,
        "killed": 0,
        "purged": True,
        "directory": str(cluster),
        "nodes": 3,
        "elsewhere": [],
        "warnings": [],
    }
    assert not cluster.exists()

    up()
    (cluster / "thesis.txt").write_text("years of work")
    disk = tmp_path / "disk"
    (cluster / "n2").rename(disk)
    (cluster / "n2").symlink_to(disk)
    up_and_down.down(cluster, purge=True)
    assert sorted(path.name for path in cluster.iterdir()) == ["n2", "thesis.txt"]
    assert not list(disk.iterdir())
    with pytest.raises(InvalidArgument, match="does not contain a cluster"):
        up_and_down.down(cluster, purge=True)


def test_a_purge_that_was_interrupted_is_done_again(
    up: Callable[[], dict[str, Any]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = tmp_path / "cluster"
    up()
    (cluster / "n2" / "blocks").mkdir(exist_ok=True)
    (cluster / "n2" / "blocks" / "results").write_text("of a month")

    def interrupted(path: Path) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("shutil.rmtree", interrupted)
        with pytest.raises(KeyboardInterrupt):
            up_and_down.down(cluster, purge=True)
    assert up_and_down.down(cluster, purge=True)["purged"]
    assert not cluster.exists()


def test_what_an_interrupted_up_made_is_purged_as_well(
    up: Callable[[], dict[str, Any]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        killed_at(1, patch)
        with pytest.raises(Killed):
            up()
    assert up_and_down.down(tmp_path / "cluster", purge=True)["purged"]
    assert not (tmp_path / "cluster").exists()


def test_what_came_where_an_interrupted_up_would_have_made_a_node_is_never_removed(
    up: Callable[[], dict[str, Any]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = tmp_path / "cluster"
    with monkeypatch.context() as patch:
        killed_at(1, patch)
        with pytest.raises(Killed):
            up()
    (cluster / "n3" / "thesis.txt").write_text("years of work")
    (cluster / up_and_down.UNFINISHED_FILE).write_text("n1 n2 n3 . .. /")
    with pytest.raises(Conflict, match="n3 exists already"):
        up()
    assert up_and_down.down(cluster, purge=True)["purged"]
    assert [path.name for path in cluster.iterdir()] == ["n3"]
    assert (cluster / "n3" / "thesis.txt").read_text() == "years of work"


def test_what_up_makes_of_a_node_is_known(up: Callable[[], dict[str, Any]], tmp_path: Path) -> None:
    up()
    made = {path.name for node in (tmp_path / "cluster").glob("n*") for path in node.iterdir()}
    assert made == set(MADE)


def test_what_is_no_node_is_never_removed(up: Callable[[], dict[str, Any]], tmp_path: Path) -> None:
    thesis = tmp_path / "cluster" / "n2" / "thesis.txt"
    thesis.parent.mkdir(parents=True)
    thesis.write_text("years of work")
    with pytest.raises(Conflict, match=r"n2 exists already, but is not a node of a cluster"):
        up()
    assert thesis.read_text() == "years of work"


def test_what_an_interrupted_up_did_not_begin_is_never_removed(
    up: Callable[[], dict[str, Any]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    thesis = tmp_path / "cluster" / "n5" / "thesis.txt"
    thesis.parent.mkdir(parents=True)
    thesis.write_text("years of work")
    with monkeypatch.context() as patch:
        killed_at(0, patch)
        with pytest.raises(Killed):
            up()
    with pytest.raises(Conflict, match=r"n5 exists already"):
        up_and_down.up(tmp_path / "cluster", 5, 7400)
    assert thesis.read_text() == "years of work"


def test_a_node_may_have_a_file_system_of_its_own(
    up: Callable[[], dict[str, Any]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mounted = tmp_path / "cluster" / "n2"
    (mounted / "lost+found").mkdir(parents=True)
    inode = mounted.stat().st_ino
    with monkeypatch.context() as patch:
        killed_at(2, patch)
        with pytest.raises(Killed):
            up()
    assert up()["started"] == 3
    assert mounted.stat().st_ino == inode, "it cannot be removed and made again"
    assert (mounted / "lost+found").exists()


class Process:
    """A node process, as far as `up` looks at it."""

    def __init__(self) -> None:
        self.ended = False

    def poll(self) -> int | None:
        return 0 if self.ended else None

    def terminate(self) -> None:
        self.ended = True


def looked(me: str, ids: dict[str, NodeId], *, recovering: bool = False) -> readiness.NodeView:
    members = [Member(name, node, "", "active", "worker", 0, "", 1, "") for name, node in ids.items()]
    status = StatusResponse(
        True, "", "c", me, "n1" if ids else None, 1, [], [], {"active": len(ids)}, 5, 5, 0, 0, {}, {}, {},
        recovering=recovering,
    )  # fmt: skip
    return readiness.NodeView(members, status)


@pytest.mark.slow
def test_a_node_that_left_is_neither_waited_for_nor_left_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = [tmp_path / name for name in ("n1", "n2", "n3")]
    ids = {node.name: NodeId(f"{number:016x}") for number, node in enumerate(nodes, 1)}
    for node in nodes:
        node.mkdir()
        write_identity(node, Identity(1, "ab" * 16, ids[node.name]))
    roster = {name: ids[name] for name in ("n1", "n2")}
    looks = 0

    async def look(node: Path) -> readiness.NodeView:
        nonlocal looks
        looks += 1
        if node.name == "n3":
            return looked("n3", {})
        # Of the scheduler the first words are not its last: it does not know yet who is there, not
        # even itself.
        if looks <= 3:
            return looked(node.name, {"n1": ids["n1"]}, recovering=True)
        if looks <= 6:
            return msgspec.structs.replace(looked(node.name, roster), members=[])
        return looked(node.name, roster)

    monkeypatch.setattr(readiness, "view_of", look)
    processes = {node: Process() for node in nodes}
    started = dict(processes)
    found = asyncio.run(readiness.until_ready(nodes, processes))  # type: ignore[arg-type]
    assert ([member.name for member in found[0]], found[1], found[3]) == (["n1", "n2"], "n1", ["n3"])
    assert [started[node].ended for node in nodes] == [False, False, True]


def test_a_node_that_ends_because_it_left_is_no_failed_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = [tmp_path / name for name in ("n1", "n2")]
    ids = {node.name: NodeId(f"{number:016x}") for number, node in enumerate(nodes, 1)}
    for node in nodes:
        node.mkdir()
        write_identity(node, Identity(1, "ab" * 16, ids[node.name]))
    processes = {node: Process() for node in nodes}

    async def look(node: Path) -> readiness.NodeView:
        if node.name == "n2":  # the others have told it, before any scheduler was asked
            (node / "log").mkdir()
            (node / LEFT_PATH).touch()
            processes[node].ended = True
            return looked("n2", {})
        return looked("n1", {"n1": ids["n1"]}, recovering=not has_left(nodes[1]))

    monkeypatch.setattr(readiness, "view_of", look)
    found = asyncio.run(readiness.until_ready(nodes, dict(processes)))  # type: ignore[arg-type]
    assert ([member.name for member in found[0]], found[3]) == (["n1"], ["n2"])


def test_a_running_node_of_a_refused_release_is_not_waited_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def look(node: Path) -> Incompatible:
        return Incompatible("too old")

    monkeypatch.setattr(readiness, "view_of", look)
    write_identity(tmp_path, Identity(1, "ab" * 16, NodeId(f"{1:016x}")))
    with pytest.raises(Incompatible):
        asyncio.run(readiness.until_ready([tmp_path], {}, timeout_s=5))


def test_a_node_of_a_refused_release_gets_the_time_to_stop_its_apps(
    up: Callable[[], dict[str, Any]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def ask(*_: object) -> None:
        raise Incompatible("too old")

    up()
    monkeypatch.setattr(up_and_down, "ask", ask)
    (node,) = tmp_path.rglob("n1")
    assert asyncio.run(up_and_down.stop_state(node)).left_s == load_config(node).stop_s


def test_a_node_that_has_left_is_not_started(up: Callable[[], dict[str, Any]], tmp_path: Path) -> None:
    up()
    for name in ("n3", "n1", "n2"):
        (tmp_path / "cluster" / name / LEFT_PATH).touch()
        if name != "n2":
            gone = up()["gone"]
    assert gone == ["n1", "n3"]
    with pytest.raises(Conflict, match="all nodes here have left their cluster"):
        up()


def test_nodes_that_find_no_scheduler_are_not_said_to_be_silent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Just started and without a quorum they know no members, and refuse to tell them: but they
    answer, and say why."""
    why = "no quorum: 1 of 3 voters are active"

    class Alone:
        async def call(self, method: object, request: object, *, timeout_s: float) -> StatusResponse:
            if method is STATUS:
                return msgspec.structs.replace(looked("n1", {}).status, why=why)
            raise Unavailable("node n1 has heard nothing of the cluster since its start")

    async def connect(path: str, *, timeout_s: float) -> nullcontext:
        return nullcontext(Alone())

    monkeypatch.setattr(readiness, "connect_unix", connect)
    told: list[str] = []
    monkeypatch.setattr(readiness, "to_terminal", told.append)
    monkeypatch.setattr(readiness, "STALLED_S", 0.0)
    monkeypatch.setattr(readiness, "POLL_S", 0.001)
    monkeypatch.setattr(readiness, "READY_TIMEOUT_S", 0.05)
    node = tmp_path / "n1"
    node.mkdir()
    write_identity(node, Identity(1, "ab" * 16, NodeId(f"{1:016x}")))
    with pytest.raises(DeadlineExceeded, match=f"waiting for node n1 to know a scheduler: {why}"):
        asyncio.run(readiness.until_ready([node], {}))
    assert told == [f"still waiting for node n1 to know a scheduler: {why}"]


def test_another_port_for_a_cluster_that_is_there_is_refused(up: Callable[[], dict[str, Any]], tmp_path: Path) -> None:
    up()
    assert up_and_down.up(tmp_path / "cluster", 3, 7400)["gone"] == []
    with pytest.raises(Conflict, match="ports begin at 7400"):
        up_and_down.up(tmp_path / "cluster", 3, 7401)


def test_two_at_once_do_not_make_one_cluster_of_two(
    up: Callable[[], dict[str, Any]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second took for interrupted what the first was making: it emptied the first one's
    directories."""
    refused: list[str] = []

    def write(directory: Path, identity: Identity) -> None:
        if not refused:
            with pytest.raises(Conflict, match="another `idunno up`") as caught:
                up()
            refused.append(str(caught.value))
        write_identity(directory, identity)

    monkeypatch.setattr(init_and_join, "write_identity", write)
    assert up()["started"] == 3
    assert len(refused) == 1
    nodes = up_and_down.existing_nodes(tmp_path / "cluster")
    assert len({load_identity(node).cluster for node in nodes}) == 1


def test_a_directory_that_was_made_for_nothing_goes_again(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="one machine runs 1 to"):
        up_and_down.up(tmp_path / "new", 1000)
    assert not (tmp_path / "new").exists()
    (tmp_path / "file").write_text("")
    with pytest.raises(InvalidArgument, match="is a file"):
        up_and_down.up(tmp_path / "file", 1)


def test_a_node_whose_disk_had_no_room_for_its_last_words(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert last_output(tmp_path) == f"it wrote no reason; see {tmp_path}/logs/"
    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(free=4096))
    assert last_output(tmp_path) == f"the disk of {tmp_path} is full (4,096 bytes free); free some space there"


def test_who_was_not_part_of_a_recovery_is_not_started(up: Callable[[], dict[str, Any]], tmp_path: Path) -> None:
    old = up()["cluster"]
    survivor = tmp_path / "cluster" / "n3"
    write_identity(survivor, Identity(1, "ab" * 16, load_identity(survivor).node))
    (survivor / RECOVERED_FILE).write_bytes(encode_succession((Succession(old, "ab" * 16, b"", 5, 1, 0),)))
    again = up()
    assert (again["cluster"], again["started"], again["gone"]) == ("ab" * 16, 1, [])
    assert again["outlived"] == ["n1", "n2"]


def test_up_raises_the_machine_version_once_all_nodes_know_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old, asked = STATE_MACHINE_VERSION - 1, []
    version, ready = old, False

    class Node:
        async def call(self, method: object, request: object, *, timeout_s: float) -> UpgradeResponse:
            nonlocal version
            asked.append(method)
            if not ready:
                raise Conflict("n3: idunno 0.1 knows machine version 4: upgrade it and restart it")
            version = STATE_MACHINE_VERSION
            return UpgradeResponse(version, version, True, True, "", [])

    async def connect(path: str, *, timeout_s: float) -> nullcontext:
        return nullcontext(Node())

    async def look(node: Path) -> readiness.NodeView:
        found = looked("n1", {})
        return msgspec.structs.replace(found, status=msgspec.structs.replace(found.status, machine_version=version))

    monkeypatch.setattr(readiness, "view_of", look)
    monkeypatch.setattr(readiness, "connect_unix", connect)
    kept, why = asyncio.run(readiness.raise_version(tmp_path))
    assert (kept, "n3: idunno 0.1" in why) == (old, True)
    ready = True
    assert asyncio.run(readiness.raise_version(tmp_path)) == (STATE_MACHINE_VERSION, "")
    assert asyncio.run(readiness.raise_version(tmp_path)) == (STATE_MACHINE_VERSION, "")
    assert asked == [UPGRADE, UPGRADE], "there was nothing to raise any more"


def test_a_chosen_port_for_http_that_is_taken_is_said_before_anything_is_made(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, socket.create_server(("127.0.0.1", 0)) as other:
        port, free = taken.getsockname()[1], other.getsockname()[1]
        other.close()
        with pytest.raises(Conflict, match=rf"127\.0\.0\.1:{port} cannot be used for node n1.* with --http"):
            up_and_down.up(tmp_path / "cluster", 1, free, port)
    assert not (tmp_path / "cluster").exists()


def test_each_node_gets_its_own_port_for_http(up: Callable[[], dict[str, Any]], tmp_path: Path) -> None:
    up()
    https = [load_config(tmp_path / "cluster" / f"n{i}").http for i in (1, 2, 3)]
    assert https == ["127.0.0.1:8000+", "127.0.0.1:8002+", "127.0.0.1:8003+"]
    up_and_down.up(tmp_path / "other", 2, 7400, 9000)
    assert load_config(tmp_path / "other" / "n2").http == "127.0.0.1:9001"
    with pytest.raises(Conflict, match=r"HTTP at 127\.0\.0\.1:9000: leave out --http"):
        up_and_down.up(tmp_path / "other", http=9100)


def test_addresses_of_other_protocols_are_added_and_kept(up: Callable[[], dict[str, Any]], tmp_path: Path) -> None:
    cluster = tmp_path / "cluster"
    up_and_down.up(cluster, 2, serve=["mlbuffet@8002", "boat@[::1]:8080-8081"])
    settings = cluster / "n2" / "node.toml"
    assert load_config(settings.parent).http == "127.0.0.1:8003+, boat@[::1]:8081"
    by_hand = 'http = [\n  "127.0.0.1:8003+",\n  "boat@[::1]:8081",\n]\n# mine'
    settings.write_text(settings.read_text().replace('http = "127.0.0.1:8003+, boat@[::1]:8081"', by_hand))
    for _ in range(2):
        assert up_and_down.up(cluster, serve=["mlflow:churn@8003", "clipper@8002"])["served"] == {
            "n1": ["boat@[::1]:8080", "mlflow:churn@127.0.0.1:8003", "clipper@127.0.0.1:8002"],
            "n2": ["boat@[::1]:8081"],
        }
        assert '\nhttp = "127.0.0.1:8004+, boat@[::1]:8081"\n# mine\n' in settings.read_text()


@pytest.mark.parametrize(
    ("serve", "error"),
    [
        (["boat"], "write PROTOCOL@PORT"),
        (["ship@8080"], "ship"),
        (["mlflow@5000"], "mlflow:MODEL"),
        (["boat@70000"], "not an address"),
        (["boat@8080-8082"], "1 to 2 ports"),
        (["boat@8081-8080"], "1 to 2 ports"),
        (["boat@8080-8081", "hydro@8081"], "port 8081 twice"),
        (["boat@8001"], "it is in use"),
        (["boat@9001"], "n2 serves idunno's own API"),
        (["boat@7401"], "n2 listens for other nodes"),
    ],
)
@pytest.mark.sampled
def test_an_address_that_cannot_be_served_changes_nothing(
    serve: list[str], error: str, up: Callable[[], dict[str, Any]], tmp_path: Path
) -> None:
    up_and_down.up(tmp_path / "cluster", 2, http=9000)
    with pytest.raises((InvalidArgument, Conflict), match=error):
        up_and_down.up(tmp_path / "cluster", serve=["clipper@1337", *serve])
    assert load_config(tmp_path / "cluster" / "n1").http == "127.0.0.1:9000"


@pytest.mark.parametrize(("nodes", "warm"), [(3, True), (6, False)])
def test_a_few_nodes_on_one_machine_keep_a_process_ready_for_their_next_model(
    nodes: int, warm: bool, up: Callable[[], dict[str, Any]], tmp_path: Path
) -> None:
    up_and_down.up(tmp_path / "cluster", nodes, 7400)
    assert [load_config(node).warm_runner for node in sorted((tmp_path / "cluster").glob("n*"))] == [warm] * nodes


@pytest.mark.virtual_time
@pytest.mark.parametrize("timeout_s", [380, 30])
async def test_many_nodes_start_a_few_at_a_time_within_the_timeout(tmp_path, monkeypatch, timeout_s):
    nodes = [tmp_path / f"n{number}" for number in range(1, 21)]
    ids = {node.name: NodeId(f"{number:016x}") for number, node in enumerate(nodes, 1)}
    for node in nodes:
        node.mkdir()
        write_identity(node, Identity(1, "ab" * 16, ids[node.name]))
    clock, up_at, loading, told = asyncio.get_running_loop().time, {}, [], []

    def starts():
        for node in nodes:
            up_at[node] = clock() + 10
            loading.append(sum(at > clock() for at in up_at.values()))
            yield node, Process()

    async def look(node):
        return looked(node.name, ids) if clock() >= up_at[node] else Unavailable("it is loading")

    monkeypatch.setattr(readiness, "view_of", look)
    monkeypatch.setattr(readiness, "usable_cores", lambda: 2)
    monkeypatch.setattr(readiness, "to_terminal", told.append)
    monkeypatch.setattr(readiness, "STALLED_S", 0.0)
    began_s, ready = clock(), readiness.until_ready(nodes, {}, starts(), timeout_s)
    if timeout_s == 30:
        with pytest.raises(DeadlineExceeded, match="11 of 20"):
            await ready
    else:
        assert len((await ready)[0]) == 20
        assert clock() - began_s > readiness.READY_TIMEOUT_S
    assert max(loading[readiness.FIRST_NODES :]) == 2
    assert any("9 of 20" in line for line in told)
