# The node that a client talks to dies in the middle of a large file: the client goes on through
# another one.
from __future__ import annotations

import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

import idunno
from idunno.client.sync import Cluster as Client
from tests.cluster.blocks import BLOCK, good_copies, names
from tests.cluster.harness import Cluster, until

pytestmark = pytest.mark.cluster

SIZE = 100_000_000


@contextmanager
def through(cluster: Cluster, name: str) -> Iterator[Client]:
    """A client of the whole cluster whose entry node is that one; by itself it takes any."""

    def reached() -> Client | None:
        client = idunno.connect(str(cluster.directory))
        if client.status().node == name:
            return client
        client.close()
        return None

    with until(reached, f"a client that came in through {name}") as client:
        yield client


class Dying:
    """A transfer's progress, with which that node is killed after so many bytes."""

    def __init__(self, cluster: Cluster, name: str, after: int) -> None:
        self._cluster, self._name, self._after = cluster, name, after
        self.at = 0

    def __call__(self, done: int, total: int) -> None:
        if done >= self._after and not self.at:
            self.at = done
            self._cluster.kill(self._name)


def check(cluster: Cluster, client: Client, name: str, content: bytes, folder: Path) -> None:
    """One version, its copies on disks of nodes that live, equal bytes."""
    assert [row.version for row in client.versions(name)] == [1]
    blocks = names(content)
    until(lambda: all(good_copies(cluster, block) >= 4 for block in blocks), f"four good copies of {name}")
    client.get(name, folder / "back")
    assert (folder / "back").read_bytes() == content


def test_a_large_put_and_a_large_get_outlive_their_entry_node(tmp_path: Path) -> None:
    rng = random.Random(5)
    first, second = rng.randbytes(SIZE), rng.randbytes(SIZE)
    (tmp_path / "first").write_bytes(first)
    (tmp_path / "second").write_bytes(second)
    with Cluster(6) as cluster:  # two may die, and four copies still find their places; n6 has no vote
        leader = cluster.scheduler()
        other = next(name for name in cluster.names() if name != leader)

        # It leads, and has the first bytes of the first block on its disk.
        with through(cluster, leader) as client, ThreadPoolExecutor(1) as pool:
            putting = pool.submit(client.put, tmp_path / "first", "first")
            until(lambda: any((cluster.directory / leader / "tmp").glob("block-*")), "the first block's file")
            cluster.kill(leader)
            assert not putting.done(), "it was over before the node died: the test proves nothing"
            assert putting.result(timeout=60).size == SIZE
            check(cluster, client, "first", first, tmp_path)

        # It is one of those that have several blocks already.
        with through(cluster, other) as client:
            dying = Dying(cluster, other, 4 * BLOCK)
            assert client.put(tmp_path / "second", "second", progress=dying).size == SIZE
            assert 0 < dying.at < SIZE
            check(cluster, client, "second", second, tmp_path)

        with through(cluster, "n6") as client:
            dying = Dying(cluster, "n6", SIZE // 2)
            client.get("second", tmp_path / "half", progress=dying)
            assert 0 < dying.at < SIZE
            assert (tmp_path / "half").read_bytes() == second
