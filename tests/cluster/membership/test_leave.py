# A node leaves a cluster of five, its copies are moved first; then one of the other four dies, and
# commands tell what is lacking.
from __future__ import annotations

import json
import random
from pathlib import Path

import pytest

import idunno
from tests.cluster.blocks import good, held, names
from tests.cluster.harness import Cluster, CommandFailed, until

pytestmark = pytest.mark.cluster

SIZE = 60_000_000


def test_a_node_leaves_with_its_copies_moved_and_one_of_the_four_others_dies(tmp_path: Path) -> None:
    content = random.Random(9).randbytes(SIZE)
    (tmp_path / "large").write_bytes(content)
    for name in ("old", "new"):
        (tmp_path / name).write_bytes(name.encode() * 10_000)
    with Cluster(5) as cluster:
        with idunno.connect(str(cluster.directory / "n1")) as client:
            scheduler = client.status().scheduler
            client.put(tmp_path / "old", "notes/a")
            client.put(tmp_path / "large", "large")
            may_leave = [name for name in cluster.names() if name not in ("n1", scheduler)]
            leaving = max(may_leave, key=lambda name: len(held(cluster, name)))
            text = client.leave(leaving).text
            others = [name for name in cluster.names() if name != leaving]
            now = [held(cluster, name) for name in others]  # before anybody could repair what had been lost
            scheduler = client.status().scheduler
        for block in names(content):
            assert sum(block in blocks and good(blocks[block]) for blocks in now) == 4, block
        assert "has its copies on other nodes" in text
        assert "it is safe to switch it off" in text

        dead = next(name for name in others if name != scheduler)
        cluster.kill(dead)
        until(lambda: dead in cluster.json("status")["degraded"], "its death to be known")
        putting = cluster.start("put", str(tmp_path / "new"), "notes/a", "--json")
        output, errors = putting.communicate(timeout=60)
        answer = json.loads(output)
        assert (answer["version"], answer["copies"], answer["degraded"]) == (2, 3, True)
        assert f"degraded: notes/a version 2: 3 of 4 copies; {dead} failed" in errors

        with pytest.raises(CommandFailed, match="4 copies are asked for, but only 3 nodes can take blocks"):
            cluster.json("put", str(tmp_path / "new"), "notes/b", "--write-quorum", "4")
        assert cluster.json("put", str(tmp_path / "new"), "notes/b", "--write-quorum", "2")["copies"] >= 2

        stored = {row["version"]: row["created"] for row in cluster.json("versions", "notes/a")}
        assert cluster.json("get", "notes/a", str(tmp_path / "back"), "--as-of", stored[1])["version"] == 1
        assert (tmp_path / "back").read_bytes() == (tmp_path / "old").read_bytes()

        rule = {"prefix": "notes/", "owner": None, "versions": None, "age": 7 * 86_400}
        assert cluster.json("retain", "notes/", "--age", "7d") == [rule]
        assert cluster.json("retain", "notes/") == [rule]
