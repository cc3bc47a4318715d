"""Who holds which GPU, and how much of each is free (decision 107).

Rule 1: The replicas of all deployments together never reserve more of a card than it has.
Rule 2: A whole card is shared with nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.records import Replica
from idunno.models.hosted.cards import CardHolder

WHOLE: Final = 1 << 60
"""In place of the bytes of a whole card: more than any has, whatever size its node reports."""

Card: TypeAlias = tuple[NodeId, str]


def reserved(replicas: Iterable[Replica]) -> Counter[Card]:
    """The bytes that they hold of each card."""
    total = Counter[Card]()
    for replica in replicas:
        own = Counter({(replica.node, card): replica.memory_bytes or WHOLE for card in replica.cards})
        total += own | reserved(replica.displaced)
    return total


def reserved_by_all(replicas: Mapping[str, Iterable[Replica]], *, but: str = "") -> Counter[Card]:
    """`but`: a deployment to leave out."""
    return reserved(replica for model, its in replicas.items() if model != but for replica in its)


def holders(machine: MachineState) -> dict[Card, list[CardHolder]]:
    """Of each card that has any. A version's shares of one card are added up."""
    found: dict[Card, list[CardHolder]] = {}
    for model, replicas in sorted(machine.registry.all_replicas().items()):
        for version in sorted({replica.version for replica in replicas}):
            for (node, card), size in reserved(one for one in replicas if one.version == version).items():
                sizes = (one.memory_bytes for one in machine.roster.resources(node).devices if one.id == card)
                found.setdefault((node, card), []).append(CardHolder(model, version, min(size, next(sizes, 0))))
    return found
