# Real processes: a node is killed, comes back, a byte rots, a file is deleted: the store mends
# itself and frees its disks.
from __future__ import annotations

import json
import random
import sys
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest

from tests.cluster.blocks import copies, good, good_copies, held, names, rot
from tests.cluster.harness import Cluster, CommandFailed, until

pytestmark = pytest.mark.cluster

SIZE = 40_000_000
AWAY_S = 7 * 3_600


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(5) as made:
        yield made


def stored(cluster: Cluster, folder: Path) -> tuple[bytes, list[str]]:
    content = random.Random(1).randbytes(SIZE)
    (folder / "big").write_bytes(content)
    answer = cluster.json("put", str(folder / "big"), "big")
    assert (answer["copies"], answer["degraded"]) == (4, False)
    return content, names(content)


def test_a_killed_nodes_copies_are_made_again_and_it_is_counted_when_it_comes_back_hours_later(
    cluster: Cluster, tmp_path: Path
) -> None:
    (tmp_path / "old").write_bytes(b"replaced, kept for twelve hours")
    for name in ("big", "gone"):
        cluster.json("put", str(tmp_path / "old"), name)
    cluster.json("retain", "big", "--age", "12h")
    cluster.json("delete", "gone")
    content, blocks = stored(cluster, tmp_path)
    scheduler = cluster.scheduler()
    victim = max((n for n in cluster.names() if n != scheduler), key=lambda name: len(held(cluster, name)))
    assert len(held(cluster, victim)) == 5
    began_s = time.monotonic()
    cluster.kill(victim)
    until(lambda: all(copies(cluster, block) == 4 for block in blocks), "four copies of everything", timeout_s=20)
    took_s = time.monotonic() - began_s
    sys.stderr.write(f"40 MB lost with a node: four copies again {took_s:.2f} s after kill -9\n")
    for name in cluster.living():
        assert all(good(path) for path in held(cluster, name).values()), name
    report = until(lambda: (found := cluster.json("repair"))["blocks"] == 0 and found, "the report of it")
    assert (report["copies"], report["bytes"], report["lost"]) == (0, 0, [])
    assert cluster.json("status")["copies_missing"] == 0

    # It comes back with its five blocks, one of them rotten: there are five copies of each, and
    # after a while four good ones.
    rot(held(cluster, victim)[blocks[2]])
    brought = {block: path.stat().st_ino for block, path in held(cluster, victim).items()}
    cluster.start_node(victim, ahead_s=AWAY_S)
    until(lambda: cluster.json("repair")["surplus"] == 5, "the returned node's report")
    until(lambda: {row["name"]: row["state"] for row in cluster.members()}[victim] == "active", f"{victim} is active")
    lines = (cluster.directory / victim / "logs" / "node.jsonl").read_text().splitlines()
    its_time = datetime.fromisoformat(json.loads(lines[-1])["time"])
    assert its_time.timestamp() > time.time() + AWAY_S - 60, "its clock is not ahead: the test proves nothing"
    where = cluster.json("where", "big")
    assert (where["copies"]["wanted"], where["copies"]["found"]) == (4, 5)
    cluster.command("get", "big", str(tmp_path / "back"))
    assert (tmp_path / "back").read_bytes() == content
    until(lambda: all(copies(cluster, block) == 4 for block in blocks), "the surplus to go", timeout_s=60)
    until(lambda: all(good_copies(cluster, block) == 4 for block in blocks), "four good copies")
    for block, path in held(cluster, victim).items():
        assert block == blocks[2] or path.stat().st_ino == brought[block], "what it had was copied again"
    assert [row["version"] for row in cluster.json("versions", "big")] == [2, 1]
    assert [row["name"] for row in cluster.json("trash", "ls")] == ["gone"]
    until(lambda: cluster.json("status")["healthy"], "a healthy cluster")


def test_a_flipped_byte_is_found_by_a_read_and_by_a_scrub_and_the_copy_is_replaced(
    cluster: Cluster, tmp_path: Path
) -> None:
    content, blocks = stored(cluster, tmp_path)
    # A put that replaced a slow node leaves a fifth copy: the rotten one could be trimmed as
    # surplus, and nobody had found it.
    until(lambda: all(copies(cluster, block) == 4 for block in blocks), "four copies of everything", timeout_s=60)

    first, second = [name for name in cluster.names() if blocks[0] in held(cluster, name)][:2]
    rot(held(cluster, first)[blocks[0]])
    cluster.command("get", "big", str(tmp_path / "back"), where=str(cluster.directory / first))
    assert (tmp_path / "back").read_bytes() == content
    until(lambda: good_copies(cluster, blocks[0]) == 4, "the rotten copy's replacement", timeout_s=90.0)
    rot(held(cluster, second)[blocks[1]])
    assert good_copies(cluster, blocks[1]) == 3
    third = next(name for name in cluster.names() if name not in (first, second))
    small = b"a small file, whole again without a reader"
    (tmp_path / "small").write_bytes(small)
    cluster.json("put", str(tmp_path / "small"), "small")
    until(lambda: _in_segments(cluster, third, small), "the small file on the third node's disk")
    for path, at in _in_segments(cluster, third, small):
        with path.open("r+b") as segment:
            segment.seek(at)
            segment.write(b"A")
    assert sorted(cluster.json("scrub")["nodes"]) == cluster.names()
    until(lambda: good_copies(cluster, blocks[1]) == 4, "the scrub", timeout_s=90.0)
    until(lambda: _in_segments(cluster, third, small), "the small file's replacement")
    assert all(good(path) or not path.exists() for name in cluster.names() for path in held(cluster, name).values())

    def found_rotten() -> set[str]:
        return {row["node"] for row in cluster.json("repair")["nodes"] if row["rotten"]}

    until(lambda: found_rotten() == {first, second, third}, "the three nodes' reports to the leader of now")
    warned = " ".join(cluster.json("status")["warnings"])
    assert all(f"{name} found " in warned for name in (first, second, third))


def _in_segments(cluster: Cluster, name: str, content: bytes) -> list[tuple[Path, int]]:
    """Where a small content lies on the node's disk."""
    found = [(path, path.read_bytes().find(content)) for path in (cluster.directory / name / "small").glob("*.seg")]
    return [(path, at) for path, at in found if at >= 0]


def test_what_is_deleted_can_be_restored_and_when_it_is_purged_its_space_is_free(
    cluster: Cluster, tmp_path: Path
) -> None:
    content, blocks = stored(cluster, tmp_path)
    cluster.json("put", str(tmp_path / "big"), "big")
    cluster.json("put", str(tmp_path / "big"), "other/big")
    rows = {row["name"]: row for row in cluster.json("ls", "-l")}
    assert (rows["big"]["versions"], rows["big"]["logical"], rows["big"]["stored"]) == (2, 2 * SIZE, SIZE)
    assert cluster.json("delete", "big")["versions"] == 2
    with pytest.raises(CommandFailed, match="no file 'big'"):
        cluster.json("get", "big", str(tmp_path / "back"))
    assert [(row["name"], row["versions"]) for row in cluster.json("trash", "ls")] == [("big", [1, 2])]
    assert cluster.json("trash", "restore", "big")["versions"] == 2
    cluster.command("get", "big", str(tmp_path / "back"), "--version", "1")
    assert (tmp_path / "back").read_bytes() == content
    cluster.json("retain", "big", "--versions", "1")
    until(lambda: [row["version"] for row in cluster.json("versions", "big")] == [2], "version 1 to expire")
    cluster.json("delete", "big")
    cluster.json("delete", "other/big")
    assert all(copies(cluster, block) >= 4 for block in blocks)  # other/big may lie elsewhere
    assert cluster.json("trash", "empty") == {"versions": 3, "size": 3 * SIZE}
    until(lambda: not any(copies(cluster, block) for block in blocks), "free disks", timeout_s=20)
    assert cluster.json("trash", "ls") == []
