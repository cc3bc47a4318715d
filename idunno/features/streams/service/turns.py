# Which node has a stream, and which may take it. All nodes compute the same from the roster and the
# records.
from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import NodeRecord, may_work
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.features.streams.service.records import Claim, Stream

PATIENCE_S: Final = 60.0
"""How long a node tries to run a stream before it lets another one try."""
DOUBLINGS_MAX: Final = 6


def holder_of(claim: Claim, roster: Roster) -> NodeRecord | None:
    """None: nobody has claimed it, or that node has failed, stopped, restarted or left since."""
    node = roster.find(claim.node) if claim.node is not None else None
    return node if node is not None and node.presence == "present" and node.boot <= claim.boot else None


def working(roster: Roster, now_ms: int) -> list[NodeRecord]:
    return [node for node in roster.nodes() if node.presence == "present" and may_work(node, now_ms)]


def unclaimed(streams: Sequence[Stream], roster: Roster, now_ms: int) -> Iterator[tuple[Stream, list[NodeId]]]:
    """The streams that need a node, each with the nodes in the order in which they try: those with
    the fewest streams first."""
    held = [(one, holder_of(one.claim, roster)) for one in streams if not one.is_paused]
    load = Counter(holder.node for _, holder in held if holder is not None)
    nodes = [node.node for node in working(roster, now_ms)]
    for one, holder in held:
        if holder is None:
            order = sorted(nodes, key=lambda node: (load[node], zlib.crc32(f"{one.name}{node}".encode())))
            load.update(order[:1])
            yield one, order


def next_after(me: NodeId, nodes: Sequence[NodeRecord]) -> NodeRecord | None:
    """Another node, in a ring, so that a stream that fails comes to each of them."""
    others = [node for node in nodes if node.node != me]
    return min(others, key=lambda node: (node.node < me, node.node), default=None)


def patience_s(claim: Claim, roster: Roster) -> float:
    """It doubles each time that all nodes have failed: the fault is then likely the broker's."""
    return PATIENCE_S * (1 << min(claim.failures // max(1, roster.present), DOUBLINGS_MAX))
