# The blocks of files as they lie on the nodes' disks, whatever the cluster
# says of them.
from __future__ import annotations

from pathlib import Path

from blake3 import blake3

from tests.cluster.harness import Cluster

BLOCK = 8 * 1024 * 1024


def names(content: bytes) -> list[str]:
    """Of the blocks that a file of this content has."""
    return [blake3(content[at : at + BLOCK]).hexdigest() for at in range(0, len(content), BLOCK)]


def held(cluster: Cluster, name: str) -> dict[str, Path]:
    return {path.name: path for path in (cluster.directory / name / "blocks").glob("*/*")}


def copies(cluster: Cluster, block: str) -> int:
    """Whole ones, on nodes that run."""
    return sum(block in held(cluster, name) for name in cluster.living())


def good(path: Path) -> bool:
    """Whether it is there, and right."""
    try:
        return blake3(path.read_bytes()).hexdigest() == path.name
    except FileNotFoundError:
        return False


def good_copies(cluster: Cluster, block: str) -> int:
    """On nodes that run. Each counts by its own bytes: a rotten one may leave between two looks,
    and would be in neither."""
    found = [held(cluster, name).get(block) for name in cluster.living()]
    return sum(path is not None and good(path) for path in found)


def rot(path: Path) -> None:
    """Flip one bit in the middle of a block."""
    with path.open("r+b") as file:
        file.seek(1_000_000)
        byte = file.read(1)
        file.seek(1_000_000)
        file.write(bytes([byte[0] ^ 1]))
