"""The nodes that hold one version of a model, and which of them gets the next batch.

Rule 1: a node whose gateway has announced a process over a link goes first. Only if there is none
        is a batch relayed through the nodes.
Rule 2: a model is loaded for a batch only if every holder has refused it, or has been silent for
        long. One holder loads it, this node if it can.
Rule 3: a refusal says nothing about the batch, which is offered to the next holder.
Rule 4: a version that sleeps is not loaded for a batch. It is woken first (waking.py).
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from idunno.base.errors import IdunnoError
from idunno.gateway.inference.core.routing import STUCK_FACTOR, LatencyTracker, PeakLatency, better_of_two

RELAY_STUCK_S: Final = 0.25
"""The minimum time before a relayed batch is stuck: short, because no ping watches its node."""
LOAD_STUCK_S: Final = 3.0
"""The same before a second node loads the model. Where memory is short, that evicts models that
other requests wait for."""
LOAD_PAUSE_S: Final = 0.05
"""The minimum pause before a node that could not load the model is asked again."""
COLD_S: Final = 1.0
"""While another holder serves, one that had no process is asked again after this time."""


class Replica(LatencyTracker):
    """The processes that a node has for a version of a model. Without a link, one is assumed."""

    __slots__ = ("cold_since", "is_announced", "link_backoff_until", "load_pause_until", "node", "web")

    def __init__(self, node: str) -> None:
        super().__init__()
        self.node = node
        self.web = LatencyTracker()  # of web requests, which overlap, and so take no room
        self.is_announced = False
        self.cold_since: float | None = None  # when it last refused a relayed batch
        self.link_backoff_until = self.load_pause_until = -math.inf


class Choice(NamedTuple):
    replica: Replica
    is_relayed: bool = False
    wake: bool = False
    """Its node loads the model if necessary."""


class Replicas:
    """`me`: the name of this node. `suspects`: the nodes that are tried last, and until when."""

    def __init__(self, me: str, suspects: Mapping[str, float], rng: random.Random) -> None:
        self._me, self._suspects, self._rng = me, suspects, rng
        self.by_node: dict[str, Replica] = {}
        self.refusal: IdunnoError | None = None
        """Why the last relayed batch was refused, unless one has been served since."""
        self.woken = ""
        """The node where a wake has found a process, until a channel, link or batch tells more."""

    def update(self, holders: Iterable[str], announced: Mapping[str, tuple[int, int]]) -> None:
        """`announced`: how many processes each linked node has, and how many of them are stuck."""
        # Without a holder, this node gets the batches, and refuses them until there is one.
        nodes = [*holders, *announced] or [self._me]
        self._rng.shuffle(nodes)
        self.by_node = {node: self.by_node.get(node) or Replica(node) for node in nodes}
        for node, replica in self.by_node.items():
            replica.processes, replica.reported_stuck = announced.get(node, (1, 0))
            replica.is_announced = node in announced
            replica.cold_since = None
        if self.woken in announced or self.woken not in self.by_node:
            self.woken = ""
        if announced:
            self.refusal = None

    def linked(self, now: float) -> list[Replica]:
        return [one for one in self.by_node.values() if one.is_announced and one.link_backoff_until <= now]

    def trusted(self, now: float) -> list[str]:
        """The other nodes that are neither absent nor have been silent."""
        return [node for node in self.by_node if node != self._me and self._suspects.get(node, 0.0) <= now]

    def doubted(self, now: float) -> tuple[str, ...]:
        """The nodes that have refused their last relayed batch, are absent or have been silent."""
        return tuple(
            node
            for node, replica in self.by_node.items()
            if replica.cold_since is not None or replica.stuck or self._suspects.get(node, 0.0) > now
        )

    def choose(self, now: float, *, may_sleep: bool = False) -> Choice | None:
        """For a model that has no process on this node. None: the batch has to wait."""
        if linked := self.linked(now):
            replica = better_of_two(linked, now, self._rng)
            return None if replica is None else Choice(replica)
        if may_sleep:
            replica = self.by_node.get(self.woken)
            return Choice(replica, is_relayed=True) if replica is not None and replica.has_room else None
        if warm := [replica for replica in self.by_node.values() if _may_have_process(replica, now)]:
            trusted = [one for one in warm if not one.stuck and self._suspects.get(one.node, 0.0) <= now]
            replica = better_of_two(trusted or warm, now, self._rng)
            return None if replica is None else Choice(replica, is_relayed=True)
        replica = self._loader(now)
        return Choice(replica, is_relayed=True, wake=True) if replica is not None and replica.has_room else None

    def is_overdue(self, choice: Choice, waited_s: float, peak: PeakLatency) -> bool:
        """Whether a relayed batch has waited so long that another node should get it."""
        usual_s = peak.measured_s + choice.replica.transit_s
        causes_load = choice.wake or choice.replica.node == self.woken
        if waited_s <= max(LOAD_STUCK_S if causes_load else RELAY_STUCK_S, STUCK_FACTOR * usual_s):
            return False
        return any(other is not choice.replica and not other.stuck for other in self.by_node.values())

    def on_relayed(self, choice: Choice, refusal: IdunnoError | None, now: float) -> None:
        """A relayed batch has been refused, or else has reached a process."""
        self.refusal = refusal
        choice.replica.cold_since = None if refusal is None else now
        if refusal is not None and choice.replica.node == self.woken:
            self.woken = ""
        if refusal is None:
            for replica in self.by_node.values():
                if replica.cold_since is not None and now - replica.cold_since > COLD_S:
                    replica.cold_since = None
        elif choice.wake:
            choice.replica.load_pause_until = now + LOAD_PAUSE_S

    def _loader(self, now: float) -> Replica | None:
        """The holder that is loading the model, or else the one whose turn it is."""

        def rank(replica: Replica) -> tuple[bool, bool, float, bool]:
            is_suspect = self._suspects.get(replica.node, 0.0) > now
            return not replica.in_flight, is_suspect, replica.load_pause_until, replica.node != self._me

        willing = [one for one in self.by_node.values() if not one.stuck and one.load_pause_until <= now]
        return min(willing, key=rank, default=None)


def _may_have_process(replica: Replica, now: float) -> bool:
    return replica.cold_since is None and not (replica.stuck and now - replica.last_sent > LOAD_STUCK_S)
