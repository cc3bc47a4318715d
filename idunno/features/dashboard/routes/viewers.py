# Authenticates dashboard requests.
#
# Rule 1: the node maps a cookie and its proof to a user (core/keys.py). The result is cached
#         briefly.
# Rule 2: pages of other origins get nothing, not by GET either. Another port is another origin.
# Rule 3: at the cluster's domain, only a cookie with the prefix __Host- counts. Browsers let the
#         apps below it set any other.
from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from idunno.base.errors import Exhausted, PermissionDenied, Unauthenticated
from idunno.features.dashboard.api import SIGN_IN, WHO, Session, Shown, SignIn
from idunno.gateway.access.clients import UserClients
from idunno.gateway.http.guard import check_page
from idunno.gateway.http.request import DOMAIN_HOST, Request
from idunno.wire.calls import Actor, Method, Role

PROOF_HEADER: Final = b"x-idunno-proof"
CACHED_S: Final = 2.0
SIGNED_IN_S: Final = 60.0
SESSIONS_MAX: Final = 256
TIMEOUT_S: Final = 5.0
LOOKUPS_MAX: Final = 16
"""The limit on concurrent calls to the node for unauthenticated browsers."""
ANONYMOUS: Final = Actor("", Role.READER)
SIGN_IN_HINT: Final = "`idunno dashboard` prints a link that signs you in"


class Viewers:
    """`is_open`: other machines reach this address, or its proxy, so it is not anonymous."""

    def __init__(self, clients: UserClients, clock: Callable[[], float], *, is_open: bool) -> None:
        self._clients, self._clock, self.is_open = clients, clock, is_open
        self._sessions: dict[tuple[str, bytes], tuple[Actor, float]] = {}  # with the time of the lookup
        self._lookups = asyncio.Semaphore(LOOKUPS_MAX)

    async def sign_in(self, key: str) -> Session:
        """Raises Unauthenticated."""
        return await self._call(SIGN_IN, SignIn(key))

    async def viewer(self, request: Request) -> Actor:
        """May be ANONYMOUS on loopback. Raises PermissionDenied, Unauthenticated."""
        check_page(request.headers)
        if b"authorization" in request.headers:
            return await self._clients.access.authenticate(request)
        found = await self._session_user(request) if PROOF_HEADER in request.headers else await self._own_user(request)
        if found is ANONYMOUS and self.is_open:
            raise Unauthenticated(f"you are not signed in: {SIGN_IN_HINT}")
        return found

    async def user(self, request: Request, role: Role = Role.READER) -> Actor:
        """Raises PermissionDenied, Unauthenticated."""
        found = await self.viewer(request)
        if found is ANONYMOUS:
            raise Unauthenticated(f"you are not signed in: {SIGN_IN_HINT}")
        if not found.may(role):
            raise PermissionDenied(
                f"this needs the role {role.value}, but {found.name} has the role {found.role.value}"
            )
        return found

    def was_signed_in(self, request: Request) -> bool:
        """Whether this browser was signed in recently. Only then is its body worth reading."""
        cached = self._sessions.get(_credentials(request))
        return cached is not None and self._clock() - cached[1] < SIGNED_IN_S

    async def _own_user(self, request: Request) -> Actor:
        try:
            return ANONYMOUS if self.is_open else await self._clients.access.authenticate(request)
        except Unauthenticated:
            return ANONYMOUS

    async def _session_user(self, request: Request) -> Actor:
        cookies, proof = credentials = _credentials(request)
        cached = self._sessions.get(credentials)
        if cached is not None and self._clock() - cached[1] < CACHED_S:
            return cached[0]
        ours = {name: value for name, _, value in (one.partition("=") for one in cookies.split(";"))}
        viewer = await self._call(WHO, Shown(ours, proof.decode("latin-1")), was_signed_in=cached is not None)
        self._sessions.pop(credentials, None)
        if not viewer.name:
            return ANONYMOUS
        if len(self._sessions) >= SESSIONS_MAX:
            del self._sessions[next(iter(self._sessions))]
        self._sessions[credentials] = Actor(viewer.name, Role(viewer.role)), self._clock()
        return self._sessions[credentials][0]

    async def _call[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, was_signed_in: bool = False
    ) -> A:
        self._clients.access.check_caught_up()
        if self._lookups.locked() and not was_signed_in:
            raise Exhausted("too many browsers are signing in at once: try again")
        async with self._lookups, self._clients.as_reader() as cluster:
            return await cluster.session.call(method, request, timeout_s=TIMEOUT_S)


def cookie_prefix(request: Request) -> str:
    return "__Host-" if DOMAIN_HOST in request.headers else ""


def _credentials(request: Request) -> tuple[str, bytes]:
    """The dashboard's cookies, without their prefix, and the proof."""
    prefix = cookie_prefix(request)
    # Only spaces: to a browser, a name that begins with other white space has no prefix.
    cookies = (one.strip(" ") for one in request.headers.get(b"cookie", b"").decode("latin-1").split(";"))
    ours = (one.removeprefix(prefix) for one in cookies if one.startswith(f"{prefix}idunno-"))
    return ";".join(ours), request.headers.get(PROOF_HEADER, b"")
