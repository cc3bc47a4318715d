# Who may ask for what (docs/guides/tls-and-keys.md#access-rules).
#
# Rule 1: on loopback everybody may look and predict. Elsewhere each request needs a key, which is
#         checked before its body is read, and again when it is carried out: a known head comes
#         without a look at its router.
# Rule 2: what changes something needs a person: by a key, or by a connection of the node's own user
#         that no browser and no proxy has a part in.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

from idunno.base.errors import PermissionDenied, Unauthenticated
from idunno.gateway.access.core.keys import Key, Keys, WrongKeys, shown_key
from idunno.gateway.http.errors import WrongKey
from idunno.gateway.http.request import Handler, Request, Router
from idunno.gateway.http.router import Action, HttpRoute
from idunno.wire.calls import Actor, Role
from idunno.wire.tokens import PREFIX as TOKEN_PREFIX

log = logging.getLogger("idunno.gateway")

HOW: Final = "make a key with `idunno token new --http NAME`, and send it as `Authorization: Bearer KEY`"
FROM_OTHERS: Final = ("origin", "sec-fetch-", "via", "forwarded", "x-forwarded-", "x-real-ip")
"""Headers of browsers and proxies begin so. Behind such a request may be anybody."""
OwnUser: TypeAlias = Callable[[tuple[str, int], tuple[str, int]], Actor | None]
"""Takes the ends of a connection: connection_user.own_user."""


class Access:
    """`clock`: the loop's time. `check_knows` raises NotReady until the node has told its keys."""

    def __init__(
        self, keys: Keys, clock: Callable[[], float], own_user: OwnUser, check_knows: Callable[[], None] = lambda: None
    ) -> None:
        self._keys, self._clock, self._own_user, self.check_knows = keys, clock, own_user, check_knows
        self._wrong = WrongKeys()

    async def person(self, request: Request) -> Actor:
        """Who wants the change. Raises Unauthenticated."""
        if b"authorization" in request.headers:
            key = self.key(request)
            return Actor(key.user, Role(key.role))
        marks = [name.decode("latin-1") for name in request.headers if name.decode("latin-1").startswith(FROM_OTHERS)]
        if marks:
            raise Unauthenticated(f"a request with the header {marks[0]} may come from anybody: {HOW}")
        person = await asyncio.get_running_loop().run_in_executor(None, self._own_user, *request.connection.ends)
        if person is None:
            raise Unauthenticated(f"only the user who runs this node may do this without a key: {HOW}")
        return person

    def key(self, request: Request) -> Key:
        """The valid key of the request. Raises Unauthenticated, NotReady."""
        shown = shown_key(request.headers.get(b"authorization", b""))
        if not shown:
            raise Unauthenticated(f"this needs a key: {HOW}")
        key = self._keys.find(shown)
        if key is not None:
            return key
        self.check_knows()
        (address, _), _ = request.connection.ends
        count, delay_s = self._wrong.add(address, self._clock())
        if count & (count - 1) == 0:  # the 1st, 2nd, 4th, 8th ...: nobody can fill the log
            log.warning("wrong key over HTTP", extra={"address": address, "count": count})
        what = "a token to join or log in is no key for HTTP" if shown.startswith(TOKEN_PREFIX.encode()) else ""
        raise WrongKey(f"{what or 'this key is not known here, or it was revoked'}: {HOW}", delay_s)

    # -- where each request needs a key ------------------------------------------------------------

    def with_keys(self, routes: Iterable[HttpRoute]) -> list[HttpRoute]:
        return [route._replace(action=self._with_key(route.action, route.role)) for route in routes]

    def before_bodies(self, router: Router, needs_no_key: Callable[[Request], bool] | None = None) -> Router:
        """`needs_no_key`: whether the route of a request checks by itself who asks."""

        def route(request: Request) -> Handler:
            if needs_no_key is None or not needs_no_key(request):
                self.key(request)
            return router(request)

        return route

    def _with_key(self, action: Action, role: Role) -> Action:
        def act(request: Request, **names: str) -> None:
            key = self.key(request)
            self._keys.count(key, self._clock())
            if not Actor(key.user, Role(key.role)).may(role):
                raise PermissionDenied(f"this needs the role {role.value}, but {key.user} has the role {key.role}")
            request.user = key.user
            action(request, **names)

        return act
