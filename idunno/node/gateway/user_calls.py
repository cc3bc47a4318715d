# The calls that users make to the node over HTTP, through its gateway.
#
# Rule 1: only the node's own gateway is trusted, over their socket pair. It names the user, who
#         must be in the roster at that moment, and gets the role recorded there.
# Rule 2: a connection is served as that of any client with this name and role.
from __future__ import annotations

import os
import socket
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import Unauthenticated
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.gateway.access.core.keys import Key
from idunno.gateway.control.messages import ValidKeys
from idunno.wire.calls import Actor, Peer, Role
from idunno.wire.local_user import local_actor

ANONYMOUS_READER: Final = Actor("anybody@http", Role.READER)
"""No user can have this name."""
Serve = Callable[[socket.socket, Callable[[], Peer]], Awaitable[None]]
"""wire.server.Server.serve_socket"""


class UserCalls:
    def __init__(self, roster: Callable[[], Roster], serve: Serve) -> None:
        self._roster, self._serve = roster, serve

    def valid_keys(self) -> ValidKeys:
        roster, found = self._roster(), []
        for token in roster.tokens():
            user = roster.user(token.user) if token.user and not token.revoked else None
            if user is not None and user.fingerprint:
                found.append(Key(token.token, token.secret_hash, user.name, user.role, token.requests_per_s))
        return ValidKeys(found)

    async def serve(self, connection: socket.socket, name: str) -> None:
        await self._serve(connection, lambda: Peer(self._actor(name) if name else ANONYMOUS_READER))

    def _actor(self, name: str) -> Actor:
        """Raises Unauthenticated."""
        if name.endswith("@local"):
            own = local_actor(os.getuid())
            if name == own.name:
                return own
        user = self._roster().user(name)
        if user is None or not user.fingerprint:
            raise Unauthenticated(f"{name[:80]} has no access here any more")
        return Actor(user.name, Role(user.role))
