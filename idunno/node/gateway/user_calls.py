# The calls that users make to the node over HTTP, through its gateway.
#
# Rule 1: only the node's own gateway is trusted, over their socket pair. It names the user, who
#         must be in the roster at that moment, and gets the role recorded there.
# Rule 2: a connection is served as that of any client with this name and role. A limited key
#         has a name of its own, and only the calls of key_calls.py.
from __future__ import annotations

import asyncio
import logging
import math
import socket
from collections.abc import Awaitable, Callable
from copy import replace
from typing import Any, Final

from idunno.base.errors import IdunnoError, Unauthenticated
from idunno.base.ids import NodeId
from idunno.coordinator.ports import Coordination
from idunno.coordinator.state_machine.schema.key_commands import NoteKeyUse
from idunno.coordinator.state_machine.schema.records import KEY_ROLE, TokenRecord
from idunno.gateway.access.core.keys import REPORT_S, Key
from idunno.gateway.control.messages import Connect, KeyUsed, ValidKeys
from idunno.node.gateway.key_calls import check_call
from idunno.wire.calls import Actor, Method, Peer, Role
from idunno.wire.http_keys import Rights, actor_name
from idunno.wire.local_user import is_node_user

log = logging.getLogger("idunno.gateway")

SAVE_S: Final = 10.0
SAVE_PAUSE_S: Final = 1.0
"""Between this node's log entries about the use of keys."""
ANONYMOUS_READER: Final = Actor("anybody@http", Role.READER)
"""No user can have this name."""
Serve = Callable[[socket.socket, Callable[[], Peer]], Awaitable[None]]
"""wire.server.Server.serve_socket"""


class UserCalls:
    def __init__(self, me: NodeId, cluster: Coordination, serve: Serve) -> None:
        self._me, self._cluster, self._serve = Actor(me, Role.NODE), cluster, serve
        self._unsaved: dict[str, int] = {}  # when each key was used
        self._is_saving = False

    def valid_keys(self) -> ValidKeys:
        roster, now_ms, keys = self._cluster.machine.roster, self._now_ms(), []
        for token in roster.tokens():
            user = roster.user(token.user) if token.role == KEY_ROLE and not token.revoked else None
            if user is not None and user.fingerprint:
                left_s = (token.expires_ms - now_ms) / 1000 if token.expires_ms else math.inf
                apps = () if roster.is_bound_to_user(token) else token.named
                limits = token.requests_per_s, token.allow, token.models, left_s, apps
                keys.append(Key(token.token, token.secret_hash, user.name, user.role, *limits))
        return ValidKeys(keys)

    def is_misjudged(self, used: KeyUsed) -> bool:
        """Whether cluster time has moved against the gateway's clock since it got the keys."""
        token = self._cluster.machine.roster.token(used.key)
        return token is not None and token.has_ended(self._now_ms()) != used.has_expired

    async def save_use(self, used: KeyUsed) -> None:
        """Write it to the log, together with the uses that are reported meanwhile."""
        roster, now_ms = self._cluster.machine.roster, self._now_ms()
        token = roster.token(used.key)
        if token is None or used.has_expired or now_ms < token.used_ms + REPORT_S * 1000:
            return
        self._unsaved[used.key] = now_ms
        if self._is_saving:
            return
        self._is_saving = True
        try:
            while self._unsaved:
                batch, self._unsaved = self._unsaved, {}
                try:
                    await self._cluster.propose(NoteKeyUse(tuple(batch.items())), actor=self._me, timeout_s=SAVE_S)
                except IdunnoError as error:
                    log.debug("last use of keys not saved yet", extra={"code": error.code})
                    self._unsaved = batch | self._unsaved
                await asyncio.sleep(SAVE_PAUSE_S)
        finally:
            self._is_saving = False

    async def serve(self, connection: socket.socket, who: Connect) -> None:
        await self._serve(connection, lambda: replace(self._peer(who), is_gateway=True))

    def _peer(self, who: Connect) -> Peer:
        """Raises Unauthenticated."""
        if not who.key:
            return Peer(self._actor(who.user) if who.user else ANONYMOUS_READER)
        key = self._key(who.key)
        user, rights = self._actor(key.user), Rights(key.allow, key.models)
        if not rights.is_limited:
            return Peer(Actor(user.name, user.role, who.key))

        def gate(method: Method[Any, Any], request: Any) -> None:
            self._key(who.key)
            check_call(self._cluster.machine, rights, who.grant, method, request)

        if who.grant and self._cluster.machine.roster.is_bound_to_user(key):  # only an admin can grant more
            return Peer(Actor(user.name, user.role, who.key), gate=gate)
        return Peer(Actor(actor_name(user.name, who.key), Role.ADMIN if who.grant else Role.USER, who.key), gate=gate)

    def _key(self, key: str) -> TokenRecord:
        """Raises Unauthenticated."""
        token = self._cluster.machine.roster.token(key)
        if token is None or token.has_ended(self._now_ms()):
            raise Unauthenticated(f"key {key} has expired or was revoked: create another one")
        return token

    def _now_ms(self) -> int:
        return max(self._cluster.machine.now_ms, self._cluster.now_ms())

    def _actor(self, name: str) -> Actor:
        """Raises Unauthenticated."""
        # At a domain, DNS may lead another node's dashboard link here.
        if is_node_user(name, of_any_node=self._cluster.machine.domain.active is not None):
            return Actor(name, Role.ADMIN)
        user = self._cluster.machine.roster.user(name)
        if user is None or not user.fingerprint:
            raise Unauthenticated(f"{name[:80]} has no access here any more")
        return Actor(user.name, Role(user.role))
