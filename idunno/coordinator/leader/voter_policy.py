# Which nodes should vote. The rule is one pure function, next to its numbers.
#
# Rule 1: The number of voters is the largest odd number that is at most min(7, nodes of the
#         roster). Only one voter joins or goes at a time. A node may join only if it has the log
#         and the CA's key, and responds.
# Rule 2: A voter that has been silent for a minute is replaced: first another node joins, then the
#         silent one goes. If no other node can join, the silent one goes only if the remaining
#         voters can then lose one more, and never below three voters.
# Rule 3: A step is taken only if a majority that responds now could commit its outcome.
# Rule 4: Only nodes that leave or are removed can reduce the voters to fewer than three.
# Rule 5: A voter joins from the zone with the fewest voters, and goes from the one with the most.
#         While all voters respond, a node also joins if its zone has two fewer than another; rule 1
#         then removes one. Each such swap makes the zones more even, so the swaps end.
from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from idunno.base.ids import NodeId

VOTERS_MAX: Final = 7
"""Seven voters survive three failures. More voters would only slow down every commit."""
VOTERS_MIN: Final = 3
"""Failures alone never reduce the voters below this. A single voter would be its own majority, and
would continue alone during a network partition."""


def voters_of(nodes: int) -> int:
    """The largest odd number that is at most min(7, nodes)."""
    return (min(VOTERS_MAX, nodes) - 1) // 2 * 2 + 1


@dataclass(frozen=True, slots=True)
class Change:
    """One voter joins (`joins`) or goes."""

    node: NodeId
    joins: bool
    why: str


def next_change(
    roster: Mapping[NodeId, str],
    voters: Collection[NodeId],
    leader: NodeId,
    *,
    ready: Collection[NodeId],
    silent: Collection[NodeId],
    away: Collection[NodeId],
    leaving: Collection[NodeId],
) -> Change | None:
    """The next step towards the right voters; None when there is none to take now.

    `roster`: the zone of each node, in the order in which they joined.
    `ready`: learners that may vote at once.
    `silent`: voters that have not responded for too long. `away`: voters that do not respond now.
    `leaving`: nodes that are about to go for good.
    """
    staying = [node for node in roster if node not in leaving]
    wanted, count = voters_of(len(staying)), len(voters)
    candidates = [node for node in staying if node in ready and node not in voters]
    going = sorted(node for node in voters if node in leaving or node not in roster)
    going.sort(key=lambda node: node == leader)
    dead = [node for node in roster if node in voters and node in silent and node not in going and node != leader]
    responsive = {node for node in voters if node == leader or (node not in away and node not in silent)}
    in_zone = Counter(roster[node] for node in staying if node in voters and node not in dead)
    candidates.sort(key=lambda node: in_zone[roster[node]])

    def remove_one(nodes: list[NodeId], why: str) -> Change | None:
        """Remove the first of these voters that can be spared."""
        for node in nodes:
            if len(responsive - {node}) > (count - 1) // 2:
                return Change(node, False, why)
        return None

    useful = going or dead or count % 2 == 0 or (len(candidates) >= 2 and count < wanted)
    if candidates and useful and count <= wanted and len(responsive) + 1 > (count + 1) // 2:
        gone = going or dead
        why = f"in the place of {gone[0]}" if gone else f"{len(staying)} nodes are to have {wanted} voters"
        return Change(candidates[0], True, why)
    if going:
        return remove_one(going, "it leaves for good") or remove_one(dead, "it is silent, and another leaves")
    if count > wanted:
        spare = [node for node in reversed(staying) if node in voters and node != leader]
        spare.sort(key=lambda node: -in_zone[roster[node]])
        return remove_one([*dead, *spare], f"{len(staying)} nodes are to have {wanted} voters")
    # If one silent voter of an even number is removed, or two of an odd number, the remaining
    # voters can lose one more.
    if dead and count > VOTERS_MIN and (count % 2 == 0 or (len(dead) >= 2 and count - 2 >= VOTERS_MIN)):
        return remove_one(dead, "it is silent, and nobody can take its place")
    if candidates and len(responsive) == wanted and in_zone[roster[candidates[0]]] + 2 <= max(in_zone.values()):
        return Change(candidates[0], True, "its zone has too few voters")
    return None
