"""The routes of a web app, as far as the paths of its requests show them.

A path may hold a caller's data. So a route's name keeps only words of the app's own code, and has
`*` for all else: `/users/ann/orders/7` is `/users/*/orders/*`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from idunno.models.hosted.web import WebRequest

ANY: Final = "*"
METHODS: Final = frozenset(("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"))
COMMON_WORDS: Final = frozenset(("", "api", "v1", "v2", "docs", "health", "healthz", "metrics", "predict", "static"))
SEGMENTS_MAX: Final = 8
PATH_BYTES_MAX: Final = 256
UNKNOWN_MAX: Final = 16
CACHED_MAX: Final = 256
WORDS_MAX: Final = 256
"""Each node keeps each signature."""
SOURCES_MAX: Final = 500
SOURCE_CHARACTERS_MAX: Final = 256 * 1024
_WORD: Final = re.compile(r"[A-Za-z_.][\w.-]{0,31}", re.ASCII)


class Route(NamedTuple):
    """A method and a pattern of paths."""

    method: str
    pattern: str
    variant: int = 0  # tells apart routes of which no word is known

    def __str__(self) -> str:
        return f"{self.method} {self.pattern}".strip()


ROWS: Final = Route("", "")
"""Stands for a model's rows, which a web app gets on its declared route."""


def words_of(paths: Iterable[str]) -> tuple[str, ...]:
    """The first distinct words of the paths in an app's sources."""
    words = (word for path in paths for word in path.split("/"))
    return tuple(dict.fromkeys(filter(_WORD.fullmatch, words)))[:WORDS_MAX]


class RouteNames:
    """Finds the routes of one app's requests. `words`: as in Signature.path_words."""

    def __init__(self, words: Iterable[str], declared: str = "") -> None:
        self._own = {*words, *declared.partition("?")[0].split("/")} - COMMON_WORDS
        self._known = self._own | COMMON_WORDS
        self._variants: dict[tuple[str, ...], int] = {}
        self._cache: dict[tuple[str, bytes], Route] = {}

    def of(self, request: WebRequest, *, exists: bool) -> Route:
        """The request's route. `exists`: the app has not rejected it, as with a 404."""
        key = request.method, request.path[:PATH_BYTES_MAX]
        route = self._cache.get(key)
        if route is None:
            route = self._find(*key, exists)
            if len(self._cache) >= CACHED_MAX:
                self._cache.clear()
            if exists:
                self._cache[key] = route
        return route

    def _find(self, method: str, path: bytes, exists: bool) -> Route:
        segments = path.decode("latin-1").split("/", SEGMENTS_MAX)
        pattern = "/".join([one if one in self._known else ANY for one in segments])
        is_unknown = ANY in pattern and self._own.isdisjoint(segments)
        variant = self._variant(segments, exists) if is_unknown else 0
        return Route(method if method in METHODS else ANY, pattern, variant)

    def _variant(self, segments: list[str], exists: bool) -> int:
        """The first few unknown paths stay apart, so that one which works hides no other."""
        words = tuple(one for one in segments if not any(map(str.isdigit, one)))
        if exists and len(self._variants) < UNKNOWN_MAX:
            self._variants.setdefault(words, len(self._variants) + 1)
        return self._variants.get(words, 0)
