"""Decides which nodes are to blame for the links that carry no data (decision 117)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Sequence
from typing import Final

from idunno.base.ids import NodeId
from idunno.base.text import some_of
from idunno.coordinator.api import Attention

BrokenLink = tuple[NodeId, NodeId]
"""The node that has probed it, and its peer."""


WITNESSES: Final = 4
"""The other peers that are probed with a doubtful one. They show which end is at fault."""


def blame(
    links: Iterable[BrokenLink], *, alive: int, before: Container[NodeId], leader: NodeId | None
) -> dict[NodeId, list[NodeId]]:
    """Few nodes without which no broken link is left, each with the peers that it cannot reach.

    First come nodes that fail with most of the peers of one probe. Of other ends, one that was
    blamed `before` stays so. Otherwise it is the one that has not reported, since its report may be
    stuck, and then the one that does not lead.
    """
    peers: dict[NodeId, set[NodeId]] = defaultdict(set)
    probed = set()
    for prober, peer in links:
        peers[prober].add(peer)
        peers[peer].add(prober)
        probed.add(peer)
    most = min(alive - 1, WITNESSES + 1) // 2 + 1

    def guilt(node: NodeId) -> tuple[int, bool, bool, int, bool, NodeId]:
        count = len(peers[node])
        return count if count >= most else 0, node in before, node in probed, count, node != leader, node

    blamed: dict[NodeId, list[NodeId]] = {}
    while left := [node for node in peers if peers[node]]:
        worst = max(left, key=guilt)
        blamed[worst] = sorted(peers.pop(worst))
        for peer in blamed[worst]:
            peers[peer].remove(worst)
    return blamed


def may_fail(blamed: Collection[NodeId], *, alive: int, size: int) -> bool:
    """Whether the cluster should go on without these nodes. Not if they are so many that the fault
    may be anywhere, or if a single replica would be left. `size`: of the roster."""
    return 2 * len(blamed) < size and alive - len(blamed) >= 2


def problem_of(peers: Sequence[str]) -> str:
    return f"it responds to pings, but its link to {some_of(peers)} carries no data"


def broken_link(node: str, peers: Sequence[str]) -> Attention:
    why = (
        "It responds to pings, but full-size TCP packets are lost, as with too large an MTU on a VPN or tunnel, or "
        "with a firewall. It gets no new data until its link works."
    )
    title = f"{node} cannot exchange data with {some_of(peers)}"
    return Attention("now", title, why, "idunno doctor", node, kind="node-link")
