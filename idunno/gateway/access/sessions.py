"""Issues and checks the session cookies of one private app's host.

Browsers leave the key of HTTP Basic out of some WebSockets, and of each request to which a page
gives an Authorization of its own. They send the cookie with both.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from idunno.base.errors import Unauthenticated
from idunno.gateway.access.access import KEY_HINT, Access
from idunno.gateway.access.core.keys import KeyState
from idunno.gateway.access.core.session_cookie import NAME, Scope, Session, sessions_in, set_cookie_line
from idunno.gateway.http.request import Request

BY_SESSION: Final = b":session"
"""Marks the headers of a request that has a session cookie in place of a key."""
_set_cookie_line: Final = lru_cache(maxsize=64)(set_cookie_line)
"""A program that uses HTTP Basic keeps no cookies, and so gets one with every response."""


def has_session_cookie(request: Request) -> bool:
    """Whether it may have one, valid or not."""
    return NAME in request.headers.get(b"cookie", b"")


class HostSessions:
    """The sessions of one host name, while it leads to one model."""

    def __init__(self, access: Access, host: str, model: str) -> None:
        self._access, self._scope = access, Scope(host, model)

    def key(self, request: Request, now: float) -> KeyState:
        """As Access.key, for the key that the request's cookie stands for."""
        for _, state in self._valid(request, self._access.wall_time()):
            self._access.keys.note_use(state, now)
            if now < state.expires:
                return state
        raise Unauthenticated(f"the session has ended, so this request needs a key: {KEY_HINT}")

    def cookie_line(self, request: Request) -> bytes:
        """The Set-Cookie for a request whose key is verified, or b"" if it has a fresh cookie."""
        assert request.key is not None
        now = self._access.wall_time()
        if has_session_cookie(request):
            for session, state in self._valid(request, now):
                if state is request.key and session.is_fresh(now):
                    return b""
        return _set_cookie_line(request.key.key, self._scope, int(now))

    def _valid(self, request: Request, now: float) -> Iterator[tuple[Session, KeyState]]:
        lines = request.lines or request.headers.items()
        for session in sessions_in(value for name, value in lines if name == b"cookie"):
            state = self._access.keys.with_id(session.key_id)
            if state is not None and session.is_valid(state.key, self._scope, now):
                yield session, state
