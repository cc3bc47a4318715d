# A cluster of one node that also answers as other systems.
from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from tests.cluster.harness import Cluster


@contextmanager
def speaking(*protocols: str) -> Iterator[tuple[Cluster, list[str]]]:
    """The cluster, and an address for each of at most four protocols."""
    cluster = Cluster(1)
    addresses = [f"127.0.0.1:{cluster.port + 1 + at}" for at in range(len(protocols))]
    cluster.configure(http=[f"{protocol}@{address}" for protocol, address in zip(protocols, addresses, strict=True)])
    with cluster:
        yield cluster, addresses


if __name__ == "__main__":  # for tests in other environments: it runs until its input ends
    with speaking(*sys.argv[1:]) as (_, found):
        sys.stdout.write(" ".join(found) + "\n")
        sys.stdout.flush()
        sys.stdin.read()
