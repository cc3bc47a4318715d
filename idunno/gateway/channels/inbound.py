# The gateways of other nodes that send batches to this node's processes.
#
# Rule 1: only a peer with a ticket is admitted. Tickets go to members, over the nodes' own
#         connections.
# Rule 2: peers come through the node's port. Only an invitation to another port opens that one.
# Rule 3: a node has one link here. It ends when the node leaves the roster.
from __future__ import annotations

import asyncio
import logging
import secrets
import socket
import ssl
from collections.abc import Callable, Collection
from typing import Final

from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks
from idunno.gateway.channels.links import Link, LinkConnection, Message, Ping, ProcessList, Ticket
from idunno.gateway.channels.node_link import accept_batch
from idunno.gateway.control.messages import Invitation, Predict
from idunno.gateway.http.tls import own_context
from idunno.gateway.inference.core.request import InferenceRequest
from idunno.ipc.inference import TunnelFrame
from idunno.ipc.tunnels import WINDOW_BYTES, Tunnels
from idunno.wire.listening.sockets import serve_tcp

log = logging.getLogger("idunno.gateway")

TICKET_S: Final = 10.0
"""The time that a peer has to connect and present its ticket."""
UNAUTHENTICATED_MAX: Final = 256
"""The limit on connections without a ticket. All nodes of the largest cluster may come at once."""
SILENT_S: Final = 15.0
"""A peer pings while it has tunnels. After one or two such intervals without a ping, they end."""
CONFIRM_S: Final = 1.0
"""How long a draining gateway waits for a peer that may still send batches. Those that it missed
could not be repeated."""

type FindTunnels = Callable[[int], Tunnels | None]
"""Those of the local channel with this number."""


class _InboundPeer:
    """Implements links.Listener."""

    def __init__(self, node: str, submit: Callable[[InferenceRequest], None], find: FindTunnels, expiry: float) -> None:
        self.node, self.expiry, self.ticket = node, expiry, secrets.token_bytes(32)
        self.connections: dict[bool, LinkConnection] = {}  # True: the one for large messages
        self.link: Link | None = None
        self.confirmed: set[LinkConnection] = set()  # those that bring no more new requests
        self._submit, self._now = submit, asyncio.get_running_loop().time
        self._find, self._tunnels = find, Tunnels(self._send_frame)
        self._has_pinged = False
        self._watch: asyncio.TimerHandle | None = None

    def on_message(self, connection: LinkConnection, message: Message, data: bytes | memoryview) -> None:
        if self.link is None:
            self.close()
        elif isinstance(message, Predict):
            accept_batch(message, bytes(data), self._now(), self, self.link.send, self._submit)
        elif isinstance(message, Ping) and message.confirms:
            self.confirmed.add(connection)
        elif isinstance(message, Ping):
            self._has_pinged = True
            connection.send(message)
        elif isinstance(message, TunnelFrame) and message.kind in WINDOW_BYTES:
            self._open_tunnel(message)
        elif isinstance(message, TunnelFrame):
            self._tunnels.deliver(message, bytes(data))

    def on_lost(self, connection: LinkConnection) -> None:
        self.close()

    def close(self) -> None:
        self.link, self.expiry = None, 0.0
        for connection in self.connections.values():
            connection.close()
        self._tunnels.on_lost()

    def _open_tunnel(self, first: TunnelFrame) -> None:
        """Pass its frames between the link and the process."""
        if (process := self._find(first.process)) is None:
            self._send_frame(TunnelFrame(first.tunnel, "abort"), b"")
            return
        self._tunnels.receivers[first.tunnel] = process.send
        process.open(first, self._tunnels.send)
        self._has_pinged = True
        if self._watch is None:
            self._check_pings()

    def _send_frame(self, frame: TunnelFrame, data: bytes) -> None:
        if self.link is not None:
            self.link.send_frame(frame, data)

    def _check_pings(self) -> None:
        has_pinged, self._has_pinged, self._watch = self._has_pinged, False, None
        if self._tunnels.receivers and has_pinged:
            self._watch = asyncio.get_running_loop().call_later(SILENT_S, self._check_pings)
        elif self._tunnels.receivers:
            self.close()


class InboundPeers:
    """Implements links.Listener for connections without a ticket."""

    def __init__(self, submit: Callable[[InferenceRequest], None], find: FindTunnels) -> None:
        self.address = "127.0.0.1", 0
        self._submit, self._find = submit, find
        self._peers: dict[str, _InboundPeer] = {}  # by their nodes
        self._unauthenticated: dict[LinkConnection, asyncio.TimerHandle] = {}
        self._processes = ProcessList([])
        self._server: asyncio.Server | None = None
        self._tls: ssl.SSLContext | None = None
        self._fingerprint = b""
        self._tasks = Tasks()
        self._handshakes = 0
        self._listen_lock = asyncio.Lock()
        self._drains_since: float | None = None

    async def invite(self, node: str, *, at_node_port: bool = False) -> Invitation:
        """The response to an Invite. It has only an error if this gateway cannot listen."""
        try:
            port = await self._listen(at_node_port=at_node_port)
        except OSError as error:
            log.warning("other gateways cannot connect", extra={"port": self.address[1], "error": reason(error)})
            return Invitation(error=f"it cannot listen at port {self.address[1]}: {reason(error)}")
        ticket = self._new_ticket(node) if node else b""
        return Invitation(port=port, fingerprint=self._fingerprint, ticket=ticket, is_node_port=at_node_port)

    def accept(self, connection: socket.socket) -> None:
        """Take over a connection that has arrived at the node's port."""
        if self._tls is None or self._handshakes >= UNAUTHENTICATED_MAX:
            connection.close()
            return
        self._handshakes += 1
        self._tasks.begin(self._shake_hands(connection), "handshake with another gateway")

    def _new_ticket(self, node: str) -> bytes:
        if node in self._peers:
            self._peers[node].close()
        expiry = asyncio.get_running_loop().time() + TICKET_S
        peer = self._peers[node] = _InboundPeer(node, self._submit, self._find, expiry)
        return peer.ticket

    def announce(self, processes: ProcessList) -> None:
        """Send all peers the current list of this node's processes."""
        self._processes = processes if self._drains_since is None else ProcessList([], is_last=True)
        for peer in self._peers.values():
            if peer.link is not None:
                peer.link.send(self._processes)

    def drain(self) -> None:
        """This gateway ends soon: peers should stop using it."""
        self._drains_since = asyncio.get_running_loop().time()
        self.announce(ProcessList([]))

    def may_get_batches(self) -> bool:
        """Whether a peer may not know yet of the drain."""
        if self._drains_since is None or asyncio.get_running_loop().time() > self._drains_since + CONFIRM_S:
            return False
        return any(peer.link is not None and len(peer.confirmed) < 2 for peer in self._peers.values())

    def is_sending(self) -> bool:
        """Whether `close` would cut off a response."""
        return any(one.is_sending() for peer in self._peers.values() for one in peer.connections.values())

    def retain_nodes(self, nodes: Collection[str]) -> None:
        for node in sorted(self._peers.keys() - nodes):
            self._peers.pop(node).close()

    def close(self) -> None:
        self._tasks.cancel()
        self.retain_nodes(())
        for connection in list(self._unauthenticated):
            self.on_lost(connection)
        if self._server is not None:
            self._server.close()

    # -- connections without a ticket --------------------------------------------------------------

    def on_message(self, connection: LinkConnection, message: Message, data: bytes | memoryview) -> None:
        peer = self._peer_for(message) if isinstance(message, Ticket) else None
        if peer is None or not isinstance(message, Ticket) or connection not in self._unauthenticated:
            self.on_lost(connection)
            return
        self._unauthenticated.pop(connection).cancel()
        peer.connections[message.is_large], connection.listener = connection, peer
        connection.trust()
        if len(peer.connections) == 2:
            peer.link = Link(peer.connections[False], peer.connections[True])
            peer.link.send(self._processes)

    def on_lost(self, connection: LinkConnection) -> None:
        if connection in self._unauthenticated:
            self._unauthenticated.pop(connection).cancel()
        connection.close()

    def _peer_for(self, presented: Ticket) -> _InboundPeer | None:
        now = asyncio.get_running_loop().time()
        peers = (one for one in self._peers.values() if now < one.expiry and presented.is_large not in one.connections)
        return next((one for one in peers if secrets.compare_digest(one.ticket, presented.ticket)), None)

    def _new_connection(self) -> LinkConnection:
        if len(self._unauthenticated) >= UNAUTHENTICATED_MAX:
            self.on_lost(next(iter(self._unauthenticated)))
        connection = LinkConnection(self)
        self._unauthenticated[connection] = asyncio.get_running_loop().call_later(TICKET_S, self.on_lost, connection)
        return connection

    async def _shake_hands(self, connection: socket.socket) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                self._new_connection, connection, ssl=self._tls, ssl_handshake_timeout=TICKET_S
            )
        except OSError as error:
            log.debug("handshake with another gateway failed", extra={"error": reason(error)})
        finally:
            self._handshakes -= 1

    async def _listen(self, *, at_node_port: bool) -> int:
        """Returns the gateway's own port; 0 for the node's. Raises OSError."""
        loop = asyncio.get_running_loop()
        async with self._listen_lock:
            if self._tls is None:
                self._tls, self._fingerprint = await loop.run_in_executor(None, own_context)
            if at_node_port:
                return 0
            if self._server is None:
                host, port = self.address
                self._server = await serve_tcp(
                    self._new_connection, host, port, ssl=self._tls, ssl_handshake_timeout=TICKET_S
                )
        return int(self._server.sockets[0].getsockname()[1])
