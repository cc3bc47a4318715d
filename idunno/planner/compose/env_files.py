"""Env files in Compose's syntax. python-dotenv differs in `$NAME`, `NAME: VALUE` and quoting."""

from __future__ import annotations

import re
from collections import ChainMap
from collections.abc import Mapping
from typing import Final

from idunno.planner.compose.values import PRIVATE, Origin, Unreadable, Value, interpolate

VARIABLES_MAX: Final = 1000
CHARS_MAX: Final = 1024 * 1024
"""Of all values, whose references can multiply their size."""
_SKIPPED: Final = re.compile(r"(?:\s|#.*)*+")
_STATEMENT: Final = re.compile(
    r"""(?:export[ \t]+)? (?P<name>[\w.\[\]-]+) [^\S\n]*+
    (?: $ | [=:] [^\S\n]*+ (?:
        ' (?P<single> (?:\\[\s\S]|[^'\\])*+ ) '
      | " (?P<double> (?:\\[\s\S]|[^"\\])*+ ) "
      | (?!["']) (?P<plain>.*)
    ))""",
    re.VERBOSE | re.MULTILINE,
)
_ESCAPES: Final = {"$": "$$", **dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True))}


def variables_in(file: str, text: str, outer: Mapping[str, Value], earlier: dict[str, Value]) -> dict[str, Value]:
    """The variables that a file sets. Its references mean `outer`, else its own lines, else those
    of `earlier` files. Raises Unreadable."""
    variables: dict[str, Value] = {}
    known = ChainMap(dict(outer), variables, earlier)
    position, chars = _next_statement(text, 0), 0
    for _ in range(VARIABLES_MAX + 1):
        if position == len(text):
            return variables
        if not (statement := _STATEMENT.match(text, position)):
            line = text.count("\n", 0, position) + 1
            raise Unreadable(f"line {line} of {file} is not NAME=VALUE")
        name = statement["name"]
        try:
            value = _value(statement, known)
        except Unreadable as error:
            raise Unreadable(f"{name} in {file}: {error}") from None
        if value is not None:
            # What follows a `$` in a password is no name to report as unset.
            uses = value.uses_of(*PRIVATE)
            variables[name] = Value.of_variable(name, value.text, Origin.PROJECT_FILE, uses)
            chars += len(value.text)
        if chars > CHARS_MAX:
            raise Unreadable(f"the values in {file} have more than {CHARS_MAX:,} characters")
        position = _next_statement(text, statement.end())
    raise Unreadable(f"{file} has more than {VARIABLES_MAX:,} variables")


def _next_statement(text: str, position: int) -> int:
    skipped = _SKIPPED.match(text, position)
    return skipped.end() if skipped else position


def _value(statement: re.Match[str], known: Mapping[str, Value]) -> Value | None:
    if statement["single"] is not None:
        return Value.literal(_unescaped(statement["single"], {"'": "'"}))
    if statement["double"] is not None:
        return interpolate(_unescaped(statement["double"], _ESCAPES), known)
    if statement["plain"] is not None:
        return interpolate(statement["plain"].partition(" #")[0].rstrip(), known)
    return known.get(statement["name"])


def _unescaped(text: str, escapes: Mapping[str, str]) -> str:
    return re.sub(r"\\(.)", lambda found: escapes.get(found[1], found[0]), text)
