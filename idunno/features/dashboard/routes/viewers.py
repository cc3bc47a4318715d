# Who is looking at the dashboard.
#
# Rule 1: the node says whom a cookie and its proof sign in (features/dashboard/core/keys.py). Its
#         word is
#         kept for a moment.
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
BELIEVED_S: Final = 2.0
KNOWN_S: Final = 60.0
KNOWN_MAX: Final = 256
ANSWER_S: Final = 5.0
UNKNOWN_MAX: Final = 16
"""Questions to the node at once, for browsers that anybody may have sent."""
NOBODY: Final = Actor("", Role.READER)
HOW: Final = "`idunno dashboard` prints a link that signs you in"


class Viewers:
    """`is_open`: other machines reach this address, so nobody may look without a name."""

    def __init__(self, people: UserClients, clock: Callable[[], float], *, is_open: bool) -> None:
        self._people, self._clock, self.is_open = people, clock, is_open
        self._known: dict[tuple[bytes, bytes], tuple[Actor, float]] = {}  # with when the node said so
        self._unknown = asyncio.Semaphore(UNKNOWN_MAX)

    async def sign_in(self, key: str) -> Session:
        """Raises Unauthenticated."""
        return await self._ask(SIGN_IN, SignIn(key))

    async def viewer(self, request: Request) -> Actor:
        """NOBODY, if the address allows that. Raises PermissionDenied, Unauthenticated."""
        check_page(request.headers)
        if b"authorization" in request.headers:
            return await self._people.access.person(request)
        found = await self._signed_in(request) if PROOF in request.headers else await self._own_user(request)
        if found is NOBODY and self.is_open:
            raise Unauthenticated(f"you are not signed in: {HOW}")
        return found

    async def person(self, request: Request, role: Role = Role.READER) -> Actor:
        """Raises PermissionDenied, Unauthenticated."""
        found = await self.viewer(request)
        if found is NOBODY:
            raise Unauthenticated(f"you are not signed in: {HOW}")
        if not found.may(role):
            raise PermissionDenied(
                f"this needs the role {role.value}, but {found.name} has the role {found.role.value}"
            )
        return found

    def is_known(self, request: Request) -> bool:
        """Whether this browser was signed in lately. Only then is its body worth reading."""
        known = self._known.get(_shown(request))
        return known is not None and self._clock() - known[1] < KNOWN_S

    async def _own_user(self, request: Request) -> Actor:
        try:
            return NOBODY if self.is_open else await self._people.access.person(request)
        except Unauthenticated:
            return NOBODY

    async def _signed_in(self, request: Request) -> Actor:
        cookies, proof = shown = _shown(request)
        known = self._known.get(shown)
        if known is not None and self._clock() - known[1] < BELIEVED_S:
            return known[0]
        pairs = (part.strip().partition("=") for part in cookies.decode("latin-1").split(";"))
        ours = {name: value for name, _, value in pairs if name.startswith("idunno-")}
        said = await self._ask(WHO, Shown(ours, proof.decode("latin-1")), is_known=known is not None)
        self._known.pop(shown, None)
        if not said.name:
            return NOBODY
        if len(self._known) >= KNOWN_MAX:
            del self._known[next(iter(self._known))]
        self._known[shown] = Actor(said.name, Role(said.role)), self._clock()
        return self._known[shown][0]

    async def _ask(self, method: Method[Q, A], request: Q, *, is_known: bool = False) -> A:
        self._people.access.check_knows()
        if self._unknown.locked() and not is_known:
            raise Exhausted("too many browsers are signing in at once: try again")
        async with self._unknown, self._people.onlooker() as cluster:
            return await cluster.session.call(method, request, timeout_s=ANSWER_S)


def _shown(request: Request) -> tuple[bytes, bytes]:
    return request.headers.get(b"cookie", b""), request.headers.get(PROOF, b"")
