"""What a container gets to know of its cache directories, and when they are full."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

FOLDER: Final = "caches"
"""In the node's folder for containers. It has one folder for each cache, which its users lock."""
FILES: Final = "files"
"""In the folder of a cache. It has one folder for each user id, and a container gets its user's."""
EXCESS_BYTES_MAX: Final = 16 * 10**6
"""What a container may add to full caches. So one that serves outlives one that downloads."""


class Caches(NamedTuple):
    """The cache directories of one version."""

    paths: Mapping[str, str]  # in the container, by the name of their folder
    limit_bytes: int  # for all together


class CachePlan(NamedTuple):
    """`Caches` on one node."""

    paths: Mapping[str, str]
    limit_bytes: int
    folder: str  # its FOLDER
    reserve_bytes: int  # what they must leave free on its disk

    def why_full(self, size_bytes: int) -> str:
        """With the next step. Below the limit, the disk is the cause."""
        size = f"its cache directories have {size_bytes / 1e6:,.0f} MB"
        if size_bytes > self.limit_bytes:
            return f"{size}, and may have {self.limit_bytes / 1e6:,.0f} MB: raise `idunno config --cache-size`"
        return f"{size}, and must leave {self.reserve_bytes / 1e6:,.0f} MB of the disk free: make room on its worker"
