"""Finds the words of a container's paths in the sources of its build (models/hosted/routes.py).

Metrics show the words to every user. So they come only from where a route is declared,
and a word that looks like a token is left out.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.models.hosted.routes import SOURCE_CHARACTERS_MAX, SOURCES_MAX, words_of

_SCRIPTS: Final = frozenset((".js", ".mjs", ".cjs", ".jsx", ".ts", ".mts", ".tsx"))
_SUFFIXES: Final = _SCRIPTS | {".py", ".go", ".rb", ".php", ".rs", ".java", ".kt", ".scala", ".cs", ".ex", ".r", ".jl"}
_FOREIGN: Final = frozenset(("node_modules", "site-packages", "vendor", "test", "tests", "__tests__"))
_QUOTE: Final = "[\"'`]"
_TEXT: Final = r"([^\"'`\s?$]{1,200})"
_METHODS: Final = "get|post|put|patch|delete"
_DECLARED: Final = re.compile(
    rf"(?:(?i:{_METHODS}|route|\ball|\buse|\bmount|group|handle|handlefunc|websocket|url_rule)\(\s*|prefix ?[=:] ?)"
    rf"{_QUOTE}(?:[A-Z]+ )?/{_TEXT}"
    # These need no slash: Django and its REST framework, Spring, NestJS and Laravel.
    rf"|(?:\b(?:re_)?path|router\.register|Mapping|@(?i:{_METHODS}|controller)|Route::\w+)\(\s*r?{_QUOTE}\^?{_TEXT}"
    rf"|@(?:{_METHODS}) /{_TEXT}"  # plumber
    rf"|^[ \t]*(?:{_METHODS}) {_QUOTE}/{_TEXT}",  # Sinatra, Rails and Phoenix
    re.MULTILINE,
)
_COMPARED: Final = re.compile(rf"(?:== ?|\bcase |starts[Ww]ith\(){_QUOTE}(?:[A-Z]+ )?/{_TEXT}")
"""A server without a router compares the path with a string."""
_ROUTED_FILE: Final = re.compile(r"(?:^|/)(?:(?:pages|routes)/(.+)|app/(.+)/(?:page|route))\.\w+$")
"""Next.js and its like take their routes from the names of files."""
_looks_random: Final = re.compile(r"(?:\d\D*){5}|(?:\d+[A-Za-z]+){3}|(?:[a-z]+[A-Z]+){4}").search


def route_words(root: Path, names: Iterable[str]) -> tuple[str, ...]:
    """`names`: the files below `root` that the build gets. Raises OSError."""
    sources = sorted(filter(_is_source, map(PurePosixPath, names)), key=lambda name: (len(name.parts), name))
    declared: list[str] = []  # these come first, since the number of words is limited
    others: list[str] = []
    for name in sources[:SOURCES_MAX]:
        with (root / name).open(encoding="latin-1") as file:
            text = file.read(SOURCE_CHARACTERS_MAX)
        declared += map("".join, _DECLARED.findall(text))
        others += _COMPARED.findall(text)
        if name.suffix in _SCRIPTS:
            others += map("".join, _ROUTED_FILE.findall(str(name)))
    return words_of(_plain_parts([*declared, *others]))


def _is_source(name: PurePosixPath) -> bool:
    return name.suffix.lower() in _SUFFIXES and ".min" not in name.suffixes and _FOREIGN.isdisjoint(name.parts)


def _plain_parts(paths: Iterable[str]) -> Iterator[str]:
    return (part for path in paths for part in path.split("/") if not _looks_random(part))
