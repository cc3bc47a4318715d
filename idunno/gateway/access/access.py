# Authentication and authorization of HTTP requests (docs/guides/access.md#access-rules).
#
# Rule 1: on loopback anyone may read and predict. Elsewhere each request needs a key, which is
#         checked before the body is read, and again in the action: a cached head skips the router.
#         Only routes for Role.ANYONE, such as health checks, need none.
# Rule 2: a change needs an authenticated user: by key, or by a connection from the node's own OS
#         user that involves no browser or proxy.
# Rule 3: a limited key is held to its rights at every address (decision 14).
from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from idunno.base.errors import PermissionDenied, Unauthenticated
from idunno.gateway.access.core.forwarding import is_marked_remote
from idunno.gateway.access.core.keys import Keys, KeyState, WrongKeys, has_key, is_placeholder, presented_key
from idunno.gateway.http.errors import MethodNotAllowed, NoRoute, WrongKey
from idunno.gateway.http.proxies import TrustedProxies
from idunno.gateway.http.request import Handler, Request, Router
from idunno.gateway.http.router import Action, HttpRoute
from idunno.wire.calls import Actor, Role
from idunno.wire.http_keys import actor_name
from idunno.wire.tokens import PREFIX as TOKEN_PREFIX

log = logging.getLogger("idunno.gateway")

KEY_HINT: Final = "create a key with `idunno token new --http NAME`, and send it as `Authorization: Bearer KEY`"
PROXY_HEADERS: Final = ("origin", "sec-fetch-", "via", "forwarded", "x-forwarded-", "x-real-ip")
"""Header prefixes of browsers and proxies. Such a request may come from anyone."""
type OwnUser = Callable[[tuple[str, int], tuple[str, int]], Actor | None]
"""Takes a connection's client and server address: connection_user.own_user."""
type KeyOf = Callable[[Request, float], KeyState]
"""Takes a request and the time: Access.key."""


def with_api_keys(router: Router) -> Router:
    """Anthropic's clients send their key as `x-api-key`. All later checks read `Authorization`.
    Another value there is a placeholder, or the key of a proxy."""

    def route(request: Request) -> Handler:
        headers = request.headers
        if (key := headers.get(b"x-api-key")) and has_key(key) and not has_key(headers.get(b"authorization", b"")):
            headers[b"authorization"] = b"Bearer " + key
        return router(request)

    return route


class Access:
    """`clock`: the loop's time. `check_caught_up` raises NotReady until the node has sent its
    keys. `report_keyless` is called once, when another machine is served without a key.
    `wall_time`: seconds since 1970, for session cookies."""

    def __init__(
        self,
        keys: Keys,
        clock: Callable[[], float],
        own_user: OwnUser,
        check_caught_up: Callable[[], None] = lambda: None,
        report_keyless: Callable[[], None] | None = None,
        wall_time: Callable[[], float] = time.time,
    ) -> None:
        self.keys, self._clock, self._own_user, self.check_caught_up = keys, clock, own_user, check_caught_up
        self._wrong_keys, self._report_keyless, self.wall_time = WrongKeys(), report_keyless, wall_time
        self.proxies = TrustedProxies("")  # those of its address

    def watches(self, request: Request) -> bool:
        """Whether serving it without a key would be reported."""
        return self._report_keyless is not None and is_marked_remote(request.headers)

    def note_keyless(self, request: Request) -> None:
        """Call this for a request that is admitted without a key only because of its address."""
        if self._report_keyless is not None and is_marked_remote(request.headers):
            self._report_keyless()
            self._report_keyless = None

    async def authenticate(self, request: Request, *, may_be_placeholder: bool = False) -> Actor:
        """The user who makes the request. `may_be_placeholder`: its clients refuse to send no key,
        so one that is plainly not ours counts as none. Raises Unauthenticated."""
        given = request.headers.get(b"authorization")
        if given is not None and not (may_be_placeholder and is_placeholder(given)):
            key = self.key(request, self._clock()).key
            if key.allow:
                return Actor(actor_name(key.user, key.id), Role.USER, key.id)
            return Actor(key.user, Role(key.role), key.id)
        proxied = [
            name.decode("latin-1") for name in request.headers if name.decode("latin-1").startswith(PROXY_HEADERS)
        ]
        if proxied:
            raise Unauthenticated(f"a request with the header {proxied[0]} may come from anyone: {KEY_HINT}")
        actor = await asyncio.get_running_loop().run_in_executor(None, self._own_user, *request.connection.addresses)
        if actor is None:
            raise Unauthenticated(f"only the user who runs this node may do this without a key: {KEY_HINT}")
        return actor

    def key(self, request: Request, now: float) -> KeyState:
        """The valid key of the request. Raises Unauthenticated, NotReady."""
        presented = presented_key(request.headers.get(b"authorization", b""))
        if not presented:
            raise Unauthenticated(f"this request needs a key: {KEY_HINT}")
        state = self.keys.find(presented, now)
        if state is not None:
            if now >= state.expires:
                raise Unauthenticated(f"key {state.key.id} has expired: {KEY_HINT}")
            return state
        self.check_caught_up()
        (address, _), _ = request.connection.addresses
        count, delay_s = self._wrong_keys.add(address, now)
        if count & (count - 1) == 0:  # the 1st, 2nd, 4th, 8th ...: clients cannot fill the log
            log.warning("wrong key over HTTP", extra={"address": address, "count": count})
        what = "a join or login token is not an HTTP key" if presented.startswith(TOKEN_PREFIX.encode()) else ""
        raise WrongKey(f"{what or 'this key is unknown or was revoked'}: {KEY_HINT}", delay_s)

    # -- the checks before a route's action --------------------------------------------------------

    def with_keys(self, routes: Iterable[HttpRoute]) -> list[HttpRoute]:
        """For routes at which each request needs a key."""
        return [route._replace(action=self.with_key(route, is_required=True)) for route in routes]

    def with_optional_keys(self, routes: Iterable[HttpRoute]) -> list[HttpRoute]:
        """For routes that also serve requests without a key. There an ordinary key is only counted,
        and held to a rate other than the default. No key fails a health check."""

        def checked(route: HttpRoute) -> HttpRoute:
            plain, with_key = route.action, self.with_key(route, is_required=False)

            def act(request: Request, **names: str) -> None:
                given = request.headers.get(b"authorization", b"")
                if route.role is not Role.ANYONE:
                    if has_key(given):
                        return with_key(request, **names)
                    self.note_keyless(request)
                    return plain(request, **names)
                if (state := self.keys.find(presented_key(given), self._clock())) is not None:
                    request.rights = state.rights
                return plain(request, **names)

            return route._replace(action=act)

        return list(map(checked, routes))

    def before_bodies(
        self, router: Router, public: Router, needs_no_key: Callable[[Request], bool] | None = None
    ) -> Router:
        """`public` has the routes for anyone. `needs_no_key`: whether the request's route
        authenticates the caller itself."""

        def route(request: Request) -> Handler:
            if b"authorization" not in request.headers and not request.may_be_large:
                with suppress(NoRoute, MethodNotAllowed):
                    return public(request)
            if needs_no_key is None or not needs_no_key(request):
                self.key(request, self._clock())
            return router(request)

        return route

    def with_key(self, route: HttpRoute, *, is_required: bool, key_of: KeyOf | None = None) -> Action:
        """`key_of` finds the key, if that is not in the header Authorization."""
        find_key = key_of or self.key
        action, allow, role, is_public = route.action, route.allow, route.role, route.role is Role.ANYONE
        roles = {other.value for other in Role if other.rank >= role.rank}

        def act(request: Request, **names: str) -> None:
            now = self._clock()
            state = find_key(request, now)
            key, rights = state.key, state.rights
            state.requests += request.key is None  # one route may pass it on to another
            request.key, request.rights = state, rights
            is_checked = is_required or rights.is_limited
            if (is_checked or state.has_own_rate) and key.requests_per_s and not state.take(now):
                request.siblings = None  # each request must come here for its limit
            if not is_checked:
                return action(request, **names)
            if not rights.is_limited:
                if key.role not in roles:
                    raise PermissionDenied(f"this needs the role {role.value}, but {key.user} has the role {key.role}")
            elif allow.isdisjoint(key.allow) and not is_public:
                raise rights.refusal()
            elif "model" in names and "/" not in names["model"]:  # a repository is checked once it is resolved
                rights.check(names["model"])
            request.user = key.user
            return action(request, **names)

        return act
