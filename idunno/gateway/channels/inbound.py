# The gateways of other nodes that ask the processes of this one.
#
# Rule 1: only who shows a ticket is let in. Tickets go to members, over the nodes' own connections.
# Rule 2: nothing listens before the first invitation.
# Rule 3: a node has one link here. It ends when the node leaves the roster.
from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Collection
from typing import Final

from idunno.base.os_errors import reason
from idunno.gateway.channels.links import End, Holds, Link, Message, Ping, Ticket
from idunno.gateway.channels.node_link import accept_batch
from idunno.gateway.control.messages import Invitation, Predict
from idunno.gateway.http.tls import own_context
from idunno.gateway.inference.core.request import InferenceRequest

log = logging.getLogger("idunno.gateway")

TICKET_S: Final = 10.0
"""For a guest to connect and show its ticket."""
STRANGERS_MAX: Final = 256
"""Connections that have shown no ticket yet. All nodes of the largest cluster may come at once."""


class _InboundPeer:
    """Implements links.Listener."""

    def __init__(self, node: str, submit: Callable[[InferenceRequest], None], until: float) -> None:
        self.node, self.until, self.ticket = node, until, secrets.token_bytes(32)
        self.ends: dict[bool, End] = {}  # by whether it is for what is large
        self.link: Link | None = None
        self._submit, self._now = submit, asyncio.get_running_loop().time

    def heard(self, end: End, message: Message, data: bytes | memoryview) -> None:
        if self.link is None:
            self.close()
        elif isinstance(message, Predict):
            accept_batch(message, bytes(data), self._now(), self, self.link.send, self._submit)
        elif isinstance(message, Ping):
            end.send(message)

    def lost(self, end: End) -> None:
        self.close()

    def close(self) -> None:
        self.link, self.until = None, 0.0
        for end in self.ends.values():
            end.close()


class InboundPeers:
    """Implements links.Listener for connections without a ticket. `place`: host and port."""

    def __init__(self, submit: Callable[[InferenceRequest], None]) -> None:
        self.place = "127.0.0.1", 0
        self._submit = submit
        self._guests: dict[str, _InboundPeer] = {}  # by their nodes
        self._strangers: dict[End, asyncio.TimerHandle] = {}
        self._holds = Holds([])
        self._server: asyncio.Server | None = None
        self._fingerprint = b""
        self._opening = asyncio.Lock()
        self._is_leaving = False

    async def invite(self, node: str) -> Invitation:
        """It has no port if this gateway cannot listen."""
        try:
            port = await self._listen()
        except OSError as error:
            log.warning("other gateways cannot connect", extra={"port": self.place[1], "error": reason(error)})
            return Invitation()
        if node in self._guests:
            self._guests[node].close()
        guest = self._guests[node] = _InboundPeer(node, self._submit, asyncio.get_running_loop().time() + TICKET_S)
        return Invitation(port=port, fingerprint=self._fingerprint, ticket=guest.ticket)

    def tell(self, holds: Holds) -> None:
        """What this node has processes for, from now on."""
        self._holds = Holds([]) if self._is_leaving else holds
        for guest in self._guests.values():
            if guest.link is not None:
                guest.link.send(self._holds)

    def leave(self) -> None:
        """This gateway ends soon: nobody should ask it any more."""
        self._is_leaving = True
        self.tell(Holds([]))

    def keep(self, nodes: Collection[str]) -> None:
        for node in sorted(self._guests.keys() - nodes):
            self._guests.pop(node).close()

    def close(self) -> None:
        self.keep(())
        for end in list(self._strangers):
            self.lost(end)
        if self._server is not None:
            self._server.close()

    # -- connections without a ticket --------------------------------------------------------------

    def heard(self, end: End, message: Message, data: bytes | memoryview) -> None:
        guest = self._invited(message) if isinstance(message, Ticket) else None
        if guest is None or not isinstance(message, Ticket) or end not in self._strangers:
            self.lost(end)
            return
        self._strangers.pop(end).cancel()
        guest.ends[message.is_large], end.listener = end, guest
        end.trust()
        if len(guest.ends) == 2:
            guest.link = Link(guest.ends[False], guest.ends[True])
            guest.link.send(self._holds)

    def lost(self, end: End) -> None:
        if end in self._strangers:
            self._strangers.pop(end).cancel()
        end.close()

    def _invited(self, shown: Ticket) -> _InboundPeer | None:
        now = asyncio.get_running_loop().time()
        waited_for = (one for one in self._guests.values() if now < one.until and shown.is_large not in one.ends)
        return next((one for one in waited_for if secrets.compare_digest(one.ticket, shown.ticket)), None)

    def _connected(self) -> End:
        if len(self._strangers) >= STRANGERS_MAX:
            self.lost(next(iter(self._strangers)))
        end = End(self)
        self._strangers[end] = asyncio.get_running_loop().call_later(TICKET_S, self.lost, end)
        return end

    async def _listen(self) -> int:
        """Returns the port. Raises OSError."""
        loop = asyncio.get_running_loop()
        async with self._opening:
            if self._server is None:
                tls, self._fingerprint = await loop.run_in_executor(None, own_context)
                host, port = self.place
                self._server = await loop.create_server(
                    self._connected, host, port, ssl=tls, ssl_handshake_timeout=TICKET_S
                )
        return int(self._server.sockets[0].getsockname()[1])
