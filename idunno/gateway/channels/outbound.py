# The gateways of other nodes to which this one sends batches.
#
# Rule 1: a link is opened when a model needs it, and only tunnels wait for it: until it is there,
#         requests stay here or go through the nodes.
# Rule 2: a gateway with batches in flight that is silent for SILENT_S is disconnected. Its batches
#         are retried, which is safe because models change nothing. For those that may have effects,
#         the link stays open for up to PATIENCE_S, but takes no others. With tunnels it also
#         stays open that long, and serves again if the gateway responds. A promotion ends the wait.
# Rule 3: on a link that has been quiet, a batch for a volume follows the echo of a ping. If it went
#         to a machine that has died meanwhile, the next holder could not get it.
# Rule 4: the ticket is presented only to the certificate that the invitation names.
from __future__ import annotations

import asyncio
import itertools
import logging
import random
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks
from idunno.gateway.channels.dial import dial_gateway
from idunno.gateway.channels.links import Link, LinkConnection, Message, Ping, ProcessList, Ticket
from idunno.gateway.channels.remote import RemoteChannel
from idunno.gateway.control.messages import Invitation, Predict, Predicted
from idunno.ipc.inference import BatchRequest, TunnelFrame, encode
from idunno.ipc.packets import Bytes
from idunno.ipc.tunnels import LINK_S, Tunnels
from idunno.wire.connection import mtu_probing_s

log = logging.getLogger("idunno.gateway")

SILENT_S: Final = 0.5
PINGS_MAX: Final = 5
"""Pings per SILENT_S. They are counted, not timed, so a pause of this process drops no link."""
PATIENCE_S: Final = 10.0
QUIET_S: Final = 0.05
LINK_CHECK_S: Final = 0.02
CONNECT_S: Final = 3.0
INVITATION_INTERVAL_S: Final = 5.0
"""The minimum interval between requests to a node for an invitation."""
INVITATIONS_MAX: Final = 8
"""The limit on invitations requested at once, because each link costs two handshakes."""

Key = tuple[str, int]


class OutboundPeer:
    """Implements links.Listener. `on_change` gets each version whose processes have changed."""

    def __init__(self, node: str, on_change: Callable[[Key], None]) -> None:
        self.node, self._on_change = node, on_change
        self.processes: dict[Key, tuple[int, int]] = {}  # how many there are, and how many are stuck
        self.is_closed = self.is_connected = False
        self._small, self._large = LinkConnection(self), LinkConnection(self)
        self._link = Link(self._small, self._large)
        self.tunnels = Tunnels(self._send_frame)
        self._announcement = ProcessList([])  # the last one
        self._numbers = itertools.count()
        self._in_flight: dict[int, RemoteChannel] = {}
        self._unsent: dict[int, Callable[[], None]] = {}  # those of them that wait by rule 3
        self._missed_pings = 0  # since the last message
        self._now, self._heard_at = asyncio.get_running_loop().time, 0.0
        self._timer: asyncio.TimerHandle | None = None

    async def connect(self, invitation: Invitation) -> None:
        """Raises OSError."""
        for connection in (self._small, self._large):
            await dial_gateway(invitation, connection)
            connection.trust()
            connection.send(Ticket(invitation.ticket, connection is self._large))

    def send(self, channel: RemoteChannel, batch: BatchRequest, data: Sequence[Bytes]) -> None:
        number = next(self._numbers)
        self._in_flight[number] = channel
        predict = Predict(number, *channel.key, encode(batch))
        if self._now() > self._heard_at + QUIET_S and channel.may_follow_volume:
            if not self._unsent:
                self._link.send(Ping())
            self._unsent[number] = partial(self._link.send, predict, data)
        else:
            self._link.send(predict, data)
        if self._timer is None:
            self._ping_soon()

    def close(self) -> None:
        self.is_closed = True
        self._link.close()
        if self._timer is not None:
            self._timer.cancel()
        self._give_up({})
        self.tunnels.on_lost()

    # -- called by the connections -----------------------------------------------------------------

    def on_message(self, connection: LinkConnection, message: Message, data: bytes | memoryview) -> None:
        self._missed_pings, self._heard_at = 0, self._now()
        if self._unsent:  # before a drain is confirmed
            unsent, self._unsent = self._unsent, {}
            for send in unsent.values():
                send()
        if isinstance(message, Predicted) and message.id in self._in_flight:
            self._in_flight.pop(message.id).receive(message, data)
        elif isinstance(message, ProcessList):
            self.is_connected, self._announcement = True, message
            self._update_processes(message)
            if message.is_last:
                for each in (self._small, self._large):
                    each.send(Ping(confirms=True))
        elif isinstance(message, TunnelFrame):
            self.tunnels.deliver(message, bytes(data))
        elif not self.is_connected and self.tunnels.receivers:
            self.is_connected = True
            self._update_processes(self._announcement)

    def on_lost(self, connection: LinkConnection) -> None:
        self.close()

    # -- inside ------------------------------------------------------------------------------------

    def _send_frame(self, frame: TunnelFrame, data: bytes) -> None:
        self._link.send_frame(frame, data)
        if self._timer is None:
            self._ping_soon()

    def _give_up(self, kept: dict[int, RemoteChannel]) -> None:
        self.is_connected = False
        self._update_processes(ProcessList([]))
        in_flight, self._in_flight, unsent, self._unsent = self._in_flight, kept, self._unsent, {}
        for number in sorted(in_flight.keys() - kept.keys()):
            in_flight[number].receive(Predicted(number, again=True, is_unsent=number in unsent), b"")

    def _update_processes(self, announcement: ProcessList) -> None:
        before = self.processes
        self.processes = {(model, version): (count, stuck) for model, version, count, stuck in announcement.processes}
        for key in sorted({key for key, _ in before.items() ^ self.processes.items()}):
            self._on_change(key)

    def _ping(self) -> None:
        self._timer = None
        if not (self._in_flight or self.tunnels.receivers) and self.is_connected:
            return
        self._missed_pings += 1
        if self._missed_pings >= PINGS_MAX or not self.is_connected:
            kept = {
                number: one for number, one in self._in_flight.items() if one.is_awaited and number not in self._unsent
            }
            if not (kept or self.tunnels.receivers) or self._missed_pings >= PINGS_MAX * PATIENCE_S / SILENT_S:
                log.warning("gateway of another node is silent: link closed", extra={"node": self.node})
                self.close()
                return
            self._give_up(kept)
        self._link.send(Ping())
        self._ping_soon()

    def _ping_soon(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(SILENT_S / PINGS_MAX, self._ping)


class OutboundPeers:
    """`fetch_invitation` gets another node's invitation through this node. `on_change` is called
    with each version whose processes have changed."""

    def __init__(
        self, fetch_invitation: Callable[[str], None], on_change: Callable[[Key], None], rng: random.Random
    ) -> None:
        self._fetch_invitation, self._on_change, self._rng = fetch_invitation, on_change, rng
        self._peers: dict[str, OutboundPeer] = {}
        self._attempts: dict[str, float] = {}  # when an invitation was last requested
        self._tasks = Tasks()

    def announced(self, key: Key) -> dict[str, tuple[int, int]]:
        """By linked node: how many processes it has for this version, and how many are stuck."""
        return {node: peer.processes[key] for node, peer in self._peers.items() if key in peer.processes}

    def link_to(self, node: str) -> OutboundPeer | None:
        peer = self._peers.get(node)
        return peer if peer is not None and peer.is_connected and not peer.is_closed else None

    async def wait_for_link(self, node: str, clock: Callable[[], float]) -> OutboundPeer:
        """For a tunnel, which the nodes do not relay. Raises ModelFailed."""
        deadline = clock() + LINK_S
        while (peer := self.link_to(node)) is None:
            if clock() >= deadline:
                raise ModelFailed(
                    f"WebSockets and large uploads need a link to the gateway of {node}, which cannot be reached: "
                    f"run `idunno doctor` for the cause, or send this to {node}"
                )
            self.discover([node], clock())
            await asyncio.sleep(LINK_CHECK_S)
        return peer

    def discover(self, nodes: Sequence[str], now: float) -> None:
        """Make links to some of these nodes that have none."""
        self._attempts = {node: at for node, at in self._attempts.items() if now - at < INVITATION_INTERVAL_S}
        linked = {node for node, peer in self._peers.items() if not peer.is_closed}
        new = [node for node in nodes if node not in linked and node not in self._attempts]
        for node in self._rng.sample(new, min(len(new), INVITATIONS_MAX)):
            self._attempts[node] = now
            self._fetch_invitation(node)

    def invited(self, node: str, invitation: Invitation) -> None:
        if node in self._peers:
            self._peers[node].close()
        peer = self._peers[node] = OutboundPeer(node, self._on_change)
        self._tasks.begin(self._connect(peer, invitation), "link to another gateway")

    def retain_nodes(self, nodes: Collection[str]) -> None:
        for node in sorted(self._peers.keys() - nodes):
            self._peers.pop(node).close()

    def close(self) -> None:
        self._tasks.cancel()
        self.retain_nodes(())

    async def _connect(self, peer: OutboundPeer, invitation: Invitation) -> None:
        try:
            async with asyncio.timeout(CONNECT_S + 2 * mtu_probing_s()):  # a link has two connections
                await peer.connect(invitation)
        except OSError as error:
            fields = {"node": peer.node, "port": invitation.port, "error": reason(error) or "no response"}
            log.info("no link to another gateway: requests go through the nodes", extra=fields)
            peer.is_closed = True
        if peer.is_closed:
            peer.close()
