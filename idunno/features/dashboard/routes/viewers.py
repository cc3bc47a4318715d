# Authenticates dashboard requests.
#
# Rule 1: the node maps a cookie and its proof to a user (core/keys.py). The result is cached
#         briefly.
# Rule 2: pages of other origins get nothing, not by GET either. Another port is another origin.
from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from idunno.base.errors import Exhausted, PermissionDenied, Unauthenticated
from idunno.features.dashboard.api import SIGN_IN, WHO, Session, Shown, SignIn
from idunno.gateway.access.clients import UserClients
from idunno.gateway.http.guard import check_page
from idunno.gateway.http.request import Request
from idunno.wire.calls import A, Actor, Method, Q, Role

PROOF: Final = b"x-idunno-proof"
CACHED_S: Final = 2.0
KNOWN_S: Final = 60.0
KNOWN_MAX: Final = 256
TIMEOUT_S: Final = 5.0
UNKNOWN_MAX: Final = 16
"""The limit on concurrent calls to the node for unauthenticated browsers."""
ANONYMOUS: Final = Actor("", Role.READER)
HOW: Final = "`idunno dashboard` prints a link that signs you in"


class Viewers:
    """`is_open`: other machines reach this address, so anonymous access is refused."""

    def __init__(self, clients: UserClients, clock: Callable[[], float], *, is_open: bool) -> None:
        self._clients, self._clock, self.is_open = clients, clock, is_open
        self._known: dict[tuple[bytes, bytes], tuple[Actor, float]] = {}  # with the time of the lookup
        self._unknown = asyncio.Semaphore(UNKNOWN_MAX)

    async def sign_in(self, key: str) -> Session:
        """Raises Unauthenticated."""
        return await self._call(SIGN_IN, SignIn(key))

    async def viewer(self, request: Request) -> Actor:
        """NOBODY, if the address allows that. Raises PermissionDenied, Unauthenticated."""
        check_page(request.headers)
        if b"authorization" in request.headers:
            return await self._clients.access.authenticate(request)
        found = await self._signed_in(request) if PROOF in request.headers else await self._own_user(request)
        if found is ANONYMOUS and self.is_open:
            raise Unauthenticated(f"you are not signed in: {HOW}")
        return found

    async def user(self, request: Request, role: Role = Role.READER) -> Actor:
        """Raises PermissionDenied, Unauthenticated."""
        found = await self.viewer(request)
        if found is ANONYMOUS:
            raise Unauthenticated(f"you are not signed in: {HOW}")
        if not found.may(role):
            raise PermissionDenied(
                f"this needs the role {role.value}, but {found.name} has the role {found.role.value}"
            )
        return found

    def is_known(self, request: Request) -> bool:
        """Whether this browser was signed in recently. Only then is its body worth reading."""
        known = self._known.get(_shown(request))
        return known is not None and self._clock() - known[1] < KNOWN_S

    async def _own_user(self, request: Request) -> Actor:
        try:
            return ANONYMOUS if self.is_open else await self._clients.access.authenticate(request)
        except Unauthenticated:
            return ANONYMOUS

    async def _signed_in(self, request: Request) -> Actor:
        cookies, proof = shown = _shown(request)
        known = self._known.get(shown)
        if known is not None and self._clock() - known[1] < CACHED_S:
            return known[0]
        pairs = (part.strip().partition("=") for part in cookies.decode("latin-1").split(";"))
        ours = {name: value for name, _, value in pairs if name.startswith("idunno-")}
        viewer = await self._call(WHO, Shown(ours, proof.decode("latin-1")), is_known=known is not None)
        self._known.pop(shown, None)
        if not viewer.name:
            return ANONYMOUS
        if len(self._known) >= KNOWN_MAX:
            del self._known[next(iter(self._known))]
        self._known[shown] = Actor(viewer.name, Role(viewer.role)), self._clock()
        return self._known[shown][0]

    async def _call(self, method: Method[Q, A], request: Q, *, is_known: bool = False) -> A:
        self._clients.access.check_caught_up()
        if self._unknown.locked() and not is_known:
            raise Exhausted("too many browsers are signing in at once: try again")
        async with self._unknown, self._clients.as_reader() as cluster:
            return await cluster.session.call(method, request, timeout_s=TIMEOUT_S)


def _shown(request: Request) -> tuple[bytes, bytes]:
    return request.headers.get(b"cookie", b""), request.headers.get(PROOF, b"")
