# Maps a request's method and path to its handler.
from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from idunno.gateway.http.encodings import decompressing
from idunno.gateway.http.errors import MethodNotAllowed, NoRoute
from idunno.gateway.http.guard import Guard
from idunno.gateway.http.request import Handler, Request
from idunno.wire import http_keys
from idunno.wire.calls import Role

CACHED_MAX: Final = 1000
"""Entries in the cache of handlers."""

FOR_PREDICT: Final = frozenset({http_keys.PREDICT})
FOR_JOBS: Final = frozenset({http_keys.JOBS})
FOR_FEEDBACK: Final = frozenset({http_keys.FEEDBACK})
FOR_METRICS: Final = frozenset({http_keys.METRICS})
FOR_CALLERS: Final = FOR_PREDICT | FOR_JOBS
"""For the routes that list and describe models."""

type Action = Callable[..., None]
"""Takes the request, and the parts of its path that have a name."""


class HttpRoute(NamedTuple):
    method: str
    path: str
    """Parts in braces have any value: /models/{model}"""
    action: Action
    role: Role
    """The minimum role of the key's user. It has no default, so that each route states its rule.
    What is private comes from the node, which is called with that user's rights (clients.py)."""
    early: bool = False
    """Whether the route is also served before the node has caught up (starting.py)."""
    allow: frozenset[str] = frozenset()
    """A limited key needs one of these actions. `{model}` in the path is checked for the route;
    other names and listings it must check against `request.rights`."""


def liveness(path: str, action: Action) -> HttpRoute:
    """A route that reports only that this process is alive."""
    return HttpRoute("GET", path, action, Role.ANYONE, early=True)


class Router:
    """Called with each request whose headers have arrived. Raises IdunnoError to refuse it."""

    def __init__(self, routes: Iterable[HttpRoute], guard: Guard) -> None:
        self._guard = guard
        self._cache: dict[tuple[bytes, bytes, bytes | None], tuple[Handler, str]] = {}
        self._actions: dict[tuple[str, ...], dict[str, Action]] = {}
        for route in routes:
            self._actions.setdefault(tuple(route.path.strip("/").split("/")), {})[route.method] = route.action

    def __call__(self, request: Request) -> Handler:
        headers = request.headers
        key = (request.method, request.target, headers.get(b"host"))
        found = self._cache.get(key)
        if found is None:
            self._guard.check_host(headers)
            found = self._find_handler(request)
            if len(self._cache) >= CACHED_MAX:
                self._cache.clear()
            self._cache[key] = found
        handler, model = found
        if model:
            request.use_share(model)
        if b"origin" in headers or b"sec-fetch-site" in headers:
            self._guard.check_origin(request)
        if b"content-encoding" in headers:
            return decompressing(handler, headers[b"content-encoding"])
        return handler

    def _find_handler(self, request: Request) -> tuple[Handler, str]:
        """With the model that the path names, or ""."""
        path = request.target.partition(b"?")[0].decode(errors="replace")
        parts = [unquote(part) for part in path.strip("/").split("/")]
        method = request.method.decode()
        for pattern, actions in self._actions.items():
            names = _match(pattern, parts)
            if names is None:
                continue
            action = actions.get("GET" if method == "HEAD" else method)
            if action is None:
                raise MethodNotAllowed(method, path[:80], ", ".join(actions))
            return partial(action, **names), names.get("model") or names.get("name", "")
        raise NoRoute(f"there is no route {path[:80]!r}: see /docs or /openapi.json")


def _match(pattern: tuple[str, ...], parts: list[str]) -> dict[str, Any] | None:
    """The named parts of a path that fits the pattern."""
    if len(pattern) != len(parts):
        return None
    names = {}
    for expected, part in zip(pattern, parts, strict=True):
        if expected.startswith("{"):
            names[expected[1:-1]] = part
        elif expected != part:
            return None
    return names
