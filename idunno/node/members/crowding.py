"""The timers of a node that shares its cores with many others (decision 99)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from idunno.node.directory.config import parse_address

NODES_PER_CORE: Final = 12
"""So many nodes with a job take about a third of a core at the usual timers."""
SLOWDOWN_MAX: Final = 5
"""A node then still reads its three neighbours' clocks in the time for which they count."""


def slowdown(address: str, members: Iterable[str], cores: int) -> int:
    """The factor for the timers of the node at `address`; 1 unless its machine is crowded.
    `members`: the addresses of all nodes."""
    host = parse_address(address)[0]
    here = sum(parse_address(member)[0] == host for member in members)
    return min(SLOWDOWN_MAX, 1 + here // (NODES_PER_CORE * cores))
