# What `idunno doctor` makes of its measurements, and what it finds while no node runs.
import socket

import msgspec
import pytest

from idunno.features.doctor.core.findings import Clock, Link, SandboxTrial, TreeKernel, of_clocks, of_links, of_machines
from idunno.node.admin.init_and_join import init
from idunno.node.admin.stopped_nodes import check_directory
from tests.cluster.harness import free_ports
from tests.unit.features.doctor.support import WELL, faults


@pytest.mark.parametrize(
    ("change", "check", "level", "words"),
    [
        ({"free_bytes": 4 * 10**9}, "disk space", "problem", "no blocks"),
        ({"free_bytes": 8 * 10**9}, "disk space", "warning", "below 5.0 GB"),
        ({"sync_ms": 200.0}, "disk speed", "warning", "200 ms"),
        ({"write_mb_per_s": 3.0}, "disk speed", "warning", "3.0 MB/s"),
        ({"disk_error": "Read-only file system"}, "disk speed", "problem", "Read-only"),
        ({"sandbox_trial": SandboxTrial("/mnt/c/a cannot be read")}, "sandbox", "problem", "/mnt/c/a"),
        ({"sandbox_trial": SandboxTrial("too slow", has_run=False)}, "sandbox", "warning", "too slow"),
        ({"is_noexec": True}, "sandbox", "warning", "noexec"),
        ({"sandbox_forbids_moves": True}, "sandbox", "warning", "cannot move files"),
        ({"tree_kernel": TreeKernel(why_missing="not built", next="build it")}, "tree kernel", "warning", "not built"),
        ({"files_max": 1024}, "file limits", "warning", "1,024"),
        ({"software": "1.1"}, "versions", "warning", "1.0 runs on n1; 1.1 runs on n2"),
        ({"http_certificate_days": 3.0}, "certificates", "warning", "in 3 days"),
        ({"http_certificate_days": -1.0}, "certificates", "problem", "expired"),
    ],
)
def test_one_fault_is_one_finding(change, check, level, words):
    (found,) = faults(of_machines([WELL, msgspec.structs.replace(WELL, node="n2", **change)], machine_version=5))
    assert (found.check, found.level) == (check, level)
    assert words in found.text


def test_the_nodes_with_a_tree_kernel_are_named_but_not_those_of_an_earlier_release():
    variants = {"n2": "avx2", "n3": "neon", "n4": "avx2"}
    new = [msgspec.structs.replace(WELL, node=node, tree_kernel=TreeKernel(name)) for node, name in variants.items()]
    (found,) = (one for one in of_machines([WELL, *new]) if one.check == "tree kernel")
    assert (found.level, found.text) == ("ok", "avx2 on n2, n4; neon on n3")


def test_a_disk_that_is_too_small_even_when_empty_is_not_to_be_cleared():
    small = msgspec.structs.replace(WELL, free_bytes=10**9, total_bytes=10**9, reserve_bytes=2 * 10**9)
    assert "lower `disk_reserve_bytes`" in faults(of_machines([small], machine_version=5))[0].next


def test_a_cluster_that_could_be_upgraded_is_told():
    assert [one.next for one in faults(of_machines([WELL], machine_version=4))] == ["run `idunno upgrade`"]


def test_the_odd_clock_is_named_but_not_one_whose_answer_was_only_slow():
    clocks = {"asker": Clock(0, 0), "a": Clock(5000, 1), "b": Clock(5010, 1), "slow": Clock(6400, 1500)}
    (found,) = faults(of_clocks(clocks))
    assert (found.node, found.text) == ("asker", "its clock is 5.0 s behind the others")


def test_a_link_is_named_with_its_direction_and_protocol():
    links = [
        Link("a", "b", "b:7400", "", False),
        Link("c", "b", "b:7400", "", False),
        Link("b", "a", "a:7400", "", True),
    ]
    (found,) = faults(of_links(links))
    assert (found.node, found.text) == ("b", "a, c cannot reach it at b:7400 over UDP: no datagram arrives")


@pytest.mark.slow
def test_the_directory_of_a_dead_node_tells_why_it_does_not_start(tmp_path):
    port, node = free_ports(1), tmp_path / "node"
    init(node, f"127.0.0.1:{port}", "one", "")
    init(tmp_path / "other", f"127.0.0.1:{port}", "two", "")
    (node / "node.pid").write_text("4711\n")
    (node / "logs" / "stderr.log").write_text("MemoryError\n")
    (node / "node.key").write_bytes((tmp_path / "other" / "node.key").read_bytes())
    (node / "cluster.key").chmod(0o644)
    before = sorted(node.rglob("*"))
    with socket.create_server(("127.0.0.1", port)):
        texts = " | ".join(one.text for one in faults(check_directory(node, cluster_answers=False)))
    for words in ("died: MemoryError", f"{port} cannot be used", "node.key is not the key", "not private"):
        assert words in texts
    assert sorted(node.rglob("*")) == before
    (node / "node.toml").write_text("nmae = 1")
    assert "unknown field 'nmae'" in check_directory(node, cluster_answers=False)[0].text
