"""The order in which a version takes workers, so that they are spread over zones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import TypeAlias

from idunno.base.ids import NodeId

ZoneOf: TypeAlias = Callable[[NodeId], str]


def spread(nodes: Iterable[NodeId], zone: ZoneOf, beside: Iterable[NodeId] = ()) -> list[NodeId]:
    """Each next node is in the zone that has fewest so far, counting `beside`. Ties keep their
    order."""
    counts, turns = Counter(map(zone, beside)), dict[NodeId, int]()
    for node in nodes:
        turns[node] = counts[zone(node)]
        counts[zone(node)] += 1
    return sorted(turns, key=turns.__getitem__)
