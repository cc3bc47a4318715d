# The gateways of other nodes that this one asks.
#
# Rule 1: a link is made when a model needs it, and nothing waits for it: until it is there,
#         requests stay here or go through the nodes.
# Rule 2: a gateway that owes answers and is silent for SILENT_S is left. What it had is asked
#         again, because models change nothing.
# Rule 3: the ticket is shown only to the certificate that the invitation names.
from __future__ import annotations

import asyncio
import itertools
import logging
import random
from collections.abc import Callable, Collection, Sequence
from typing import Final

from idunno.base.errors import DecodeError, Exhausted, NotFound, NotReady, Unavailable
from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks
from idunno.gateway.channels.channel import ChannelOwner
from idunno.gateway.channels.links import End, Holds, Link, Message, Ping, Ticket
from idunno.gateway.channels.node_link import RemoteChannel
from idunno.gateway.control.messages import Invitation, Predict, Predicted
from idunno.gateway.inference.core.routing import Pace
from idunno.ipc.inference import BatchRequest, encode
from idunno.ipc.packets import Bytes
from idunno.wire.certificates import client_context, fingerprint

log = logging.getLogger("idunno.gateway")

SILENT_S: Final = 0.5
PINGS: Final = 5
"""In SILENT_S. They are counted, not timed, so that a pause of this process blames nobody."""
CONNECT_S: Final = 3.0
MEET_AGAIN_S: Final = 5.0
"""A node is not asked for an invitation more often."""
MEET_MAX: Final = 8
"""At once, because each link costs two handshakes."""
AVOIDED_S: Final = 0.5
"""So long a replica that has refused a question gets no other one."""
NOT_HERE: Final = frozenset(cls.code for cls in (NotReady, NotFound, Unavailable, Exhausted, DecodeError))
"""Errors that say nothing about other replicas. An earlier release cannot decode a stream."""

Key = tuple[str, int]


class Replica(Pace):
    """The processes that another node has for a version of a model."""

    __slots__ = ("avoided_until", "neighbour")

    def __init__(self, neighbour: OutboundPeer) -> None:
        super().__init__()
        self.neighbour, self.avoided_until = neighbour, 0.0


class PeerChannel(RemoteChannel):
    """Straight to the gateway of another node, for one question."""

    def __init__(self, key: Key, owner: ChannelOwner, replica: Replica) -> None:
        super().__init__(key, owner, replica)
        self._replica = replica

    def _send(self, question: BatchRequest, data: Sequence[Bytes]) -> None:
        self._trip.worker = self._replica.neighbour.node
        self._replica.neighbour.ask(self, question, data)

    def came(self, answer: Predicted, data: bytes | memoryview) -> None:
        try_another = answer.code in NOT_HERE and not any(one.pin for one in self.asked)
        if answer.died or try_another:
            self._replica.avoided_until = self._owner.clock() + AVOIDED_S
        super().came(Predicted(answer.id, again=True) if try_another else answer, data)


class OutboundPeer:
    """Implements links.Listener. `changed` hears of the versions whose replicas came, went or work
    again."""

    def __init__(self, node: str, changed: Callable[[Collection[Key]], None]) -> None:
        self.node, self._changed = node, changed
        self.replicas: dict[Key, Replica] = {}
        self.is_over = self.is_connected = False
        self._small, self._large = End(self), End(self)
        self._link = Link(self._small, self._large)
        self._numbers = itertools.count()
        self._asked: dict[int, PeerChannel] = {}
        self._unanswered = 0  # pings
        self._timer: asyncio.TimerHandle | None = None

    async def connect(self, invitation: Invitation) -> None:
        """Raises OSError."""
        loop, tls = asyncio.get_running_loop(), client_context(None, None, None)
        for end in (self._small, self._large):
            transport, _ = await loop.create_connection(lambda end=end: end, invitation.host, invitation.port, ssl=tls)  # type: ignore[misc]
            shown = transport.get_extra_info("ssl_object").getpeercert(True)
            if fingerprint(shown) != invitation.fingerprint:
                raise ConnectionError("something else than the node's gateway answers there")
            end.trust()
            end.send(Ticket(invitation.ticket, end is self._large))

    def ask(self, bridge: PeerChannel, question: BatchRequest, data: Sequence[Bytes]) -> None:
        number = next(self._numbers)
        self._asked[number] = bridge
        self._link.send(Predict(number, *bridge.key, encode(question)), data)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(SILENT_S / PINGS, self._ping)

    def close(self) -> None:
        self.is_over = True
        self._link.close()
        if self._timer is not None:
            self._timer.cancel()
        self._hold(Holds([]))
        asked, self._asked = self._asked, {}
        for number, bridge in asked.items():
            bridge.came(Predicted(number, again=True), b"")

    # -- what the connections tell -----------------------------------------------------------------

    def heard(self, end: End, message: Message, data: bytes | memoryview) -> None:
        self._unanswered = 0
        if isinstance(message, Predicted) and message.id in self._asked:
            self._asked.pop(message.id).came(message, data)
        elif isinstance(message, Holds):
            self.is_connected = True
            self._hold(message)

    def lost(self, end: End) -> None:
        self.close()

    # -- inside ------------------------------------------------------------------------------------

    def _hold(self, holds: Holds) -> None:
        before, self.replicas = self.replicas, {}
        freed = set()
        for model, version, processes, stuck in holds.processes:
            replica = self.replicas[model, version] = before.get((model, version)) or Replica(self)
            if stuck < replica.said_stuck:
                freed.add((model, version))
            replica.processes, replica.said_stuck = processes, stuck
        self._changed(sorted(before.keys() ^ self.replicas.keys() | freed))

    def _ping(self) -> None:
        self._timer = None
        if not self._asked:
            return
        self._unanswered += 1
        if self._unanswered >= PINGS:
            log.warning("gateway of another node is silent, and is left", extra={"node": self.node})
            self.close()
            return
        self._link.send(Ping())
        self._timer = asyncio.get_running_loop().call_later(SILENT_S / PINGS, self._ping)


class OutboundPeers:
    """`meet` asks this node for an invitation of another one. `changed` hears of each version whose
    replicas came or went."""

    def __init__(self, meet: Callable[[str], None], changed: Callable[[Key], None], rng: random.Random) -> None:
        self._meet, self._changed, self._rng = meet, changed, rng
        self._neighbours: dict[str, OutboundPeer] = {}
        self._replicas: dict[Key, list[Replica]] = {}
        self._tried: dict[str, float] = {}  # when a node was asked for an invitation
        self._tasks = Tasks()

    def replicas(self, key: Key, now: float) -> list[Replica]:
        return [replica for replica in self._replicas.get(key, ()) if replica.avoided_until <= now]

    def replica_at(self, node: str, key: Key) -> Replica | None:
        """For a stream, whose process may already be leaving. None: there is no link."""
        peer = self._neighbours.get(node)
        if peer is None or peer.is_over or not peer.is_connected:
            return None
        return peer.replicas.get(key) or Replica(peer)

    def meet(self, nodes: Sequence[str], now: float) -> None:
        """Make links to some of these nodes that have none."""
        self._tried = {node: then for node, then in self._tried.items() if now - then < MEET_AGAIN_S}
        linked = {node for node, neighbour in self._neighbours.items() if not neighbour.is_over}
        new = [node for node in nodes if node not in linked and node not in self._tried]
        for node in self._rng.sample(new, min(len(new), MEET_MAX)):
            self._tried[node] = now
            self._meet(node)

    def invited(self, node: str, invitation: Invitation) -> None:
        if node in self._neighbours:
            self._neighbours[node].close()
        neighbour = self._neighbours[node] = OutboundPeer(node, self._count)
        self._tasks.begin(self._connect(neighbour, invitation), "link to another gateway")

    def keep(self, nodes: Collection[str]) -> None:
        for node in sorted(self._neighbours.keys() - nodes):
            self._neighbours.pop(node).close()

    def close(self) -> None:
        self._tasks.cancel()
        self.keep(())

    async def _connect(self, neighbour: OutboundPeer, invitation: Invitation) -> None:
        try:
            async with asyncio.timeout(CONNECT_S):
                await neighbour.connect(invitation)
        except OSError as error:
            fields = {"node": neighbour.node, "port": invitation.port, "error": reason(error) or "no answer"}
            log.info("no link to another gateway: requests go through the nodes", extra=fields)
            neighbour.is_over = True
        if neighbour.is_over:
            neighbour.close()

    def _count(self, keys: Collection[Key]) -> None:
        for key in keys:
            found = [one.replicas[key] for one in self._neighbours.values() if key in one.replicas]
            if found:
                self._replicas[key] = found
            else:
                self._replicas.pop(key, None)
        for key in keys:
            self._changed(key)
