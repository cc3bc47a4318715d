"""Rewrites the `pattern` of a JSON schema into the few forms that llama.cpp translates.

llama.cpp accepts any string for a pattern that it cannot translate. It also applies a pattern to
the JSON text and not to the string's value, so that `.` matches the closing quote. A rewritten
pattern has only groups, alternatives, repeats and classes of code points, and matches JSON text.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterable, Sequence
from importlib import import_module
from typing import Any, Final, Literal, TypeAlias

Ranges: TypeAlias = Sequence[tuple[int, int]]
"""Of code points, with both ends."""
Node: TypeAlias = tuple[Any, Any]
Edge: TypeAlias = Literal["open", "anchored", "inside"]
"""Where a part of a pattern begins or ends. Any text may be beyond an open edge."""

CHARACTERS_MAX: Final = 10_000
REPEATS_MAX: Final = 1_999
"""llama.cpp's limit, for the product of nested repeats."""
_parser: Final = import_module("re._parser")  # it has no type stubs
_ALL: Final = ((0, 0x10FFFF),)
_UNESCAPED: Final = ((0x20, 0x21), (0x23, 0x5B), (0x5D, 0xD7FF), (0xE000, 0x10FFFF))
_ESCAPES: Final = dict(zip(b'"\\\b\f\n\r\t', b'"\\bfnrt', strict=True))
_LINE_ENDS: Final = ((0x0A, 0x0A), (0x0D, 0x0D), (0x2028, 0x2029))
_DIGITS: Final = ((0x30, 0x39),)
_WORD: Final = (*_DIGITS, (0x41, 0x5A), (0x5F, 0x5F), (0x61, 0x7A))
_SPACES: Final = (
    *((0x09, 0x0D), (0x20, 0x20), (0xA0, 0xA0), (0x1680, 0x1680), (0x2000, 0x200A), (0x2028, 0x2029)),
    *((0x202F, 0x202F), (0x205F, 0x205F), (0x3000, 0x3000), (0xFEFF, 0xFEFF)),
)
_CATEGORIES: Final[dict[str, Ranges]] = {"DIGIT": _DIGITS, "WORD": _WORD, "SPACE": _SPACES}
"""As in ECMAScript, which is the dialect of JSON Schema."""
_NAMED_GROUP: Final = re.compile(r"(\\.|\[(?:\\.|[^]\\])*])|\(\?<\w+>")
_UNSUPPORTED: Final = {
    **dict.fromkeys(("ASSERT", "ASSERT_NOT", "FAILURE"), "a lookahead or lookbehind"),
    **dict.fromkeys(("GROUPREF", "GROUPREF_EXISTS"), "a backreference"),
    "AT": "a word boundary, or an anchor that is not at its start or end",
}


class UnsupportedPattern(ValueError):
    """Its text continues the sentence "the pattern has"."""


def rewrite(pattern: str) -> str:
    """Raises UnsupportedPattern."""
    if len(pattern) > CHARACTERS_MAX:
        raise UnsupportedPattern(f"more than {CHARACTERS_MAX:,} characters")
    try:
        with warnings.catch_warnings(action="error"):  # of classes that dialects read differently
            nodes = _parser.parse(_NAMED_GROUP.sub(lambda match: match[1] or "(?:", pattern))
        if nodes.state.flags & (re.IGNORECASE | re.MULTILINE):
            raise UnsupportedPattern("a flag")
        return f"^({_sequence(list(nodes), 'open', 'open', REPEATS_MAX)})$"
    except (re.error, Warning, OverflowError, RecursionError) as error:
        raise UnsupportedPattern(f"a syntax that is not supported ({error})") from error


def _sequence(nodes: list[Node], start: Edge, end: Edge, repeats_max: int) -> str:
    if nodes and start != "inside" and str(nodes[0][1]) in ("AT_BEGINNING", "AT_BEGINNING_STRING"):
        return _sequence(nodes[1:], "anchored", end, repeats_max)
    if nodes and end != "inside" and str(nodes[-1][1]) in ("AT_END", "AT_END_STRING"):
        return _sequence(nodes[:-1], start, "anchored", repeats_max)
    if not nodes:
        return _padded("", start, "inside" if start == "open" else end)
    last = len(nodes) - 1
    return "".join(
        _node(node, start if at == 0 else "inside", end if at == last else "inside", repeats_max)
        for at, node in enumerate(nodes)
    )


def _node(node: Node, start: Edge, end: Edge, repeats_max: int) -> str:
    match str(node[0]), node[1]:
        case "BRANCH", (_, branches):
            return f"({'|'.join(_sequence(list(one), start, end, repeats_max) for one in branches)})"
        case "SUBPATTERN", (_, 0, 0, inner):
            return _sequence(list(inner), start, end, repeats_max)
        case "MAX_REPEAT" | "MIN_REPEAT", (least, most, inner):
            return _padded(_repeat(inner, least, None if most == _parser.MAXREPEAT else most, repeats_max), start, end)
        case "LITERAL" | "NOT_LITERAL" | "ANY" | "IN", _:
            return _padded(_character(_ranges(node)), start, end)
    raise UnsupportedPattern(_UNSUPPORTED.get(str(node[0]), "a flag or a special group"))


def _repeat(inner: Any, least: int, most: int | None, repeats_max: int) -> str:
    if most is None and not inner.getwidth()[0]:
        raise UnsupportedPattern("an endless repeat of a part that may be empty")
    if (count := most or least or 1) > repeats_max:
        raise UnsupportedPattern(f"more than {REPEATS_MAX:,} repeats")
    text = _sequence(list(inner), "inside", "inside", repeats_max // count)
    return f"({text}){{{least},{most or ''}}}" if text and most != 0 else ""


def _padded(text: str, start: Edge, end: Edge) -> str:
    before, after = (f"{_character(_ALL)}*" if edge == "open" else "" for edge in (start, end))
    return before + text + after


def _ranges(node: Node) -> Ranges:
    match str(node[0]), node[1]:
        case "LITERAL", code:
            return [(code, code)]
        case "NOT_LITERAL", code:
            return _others([(code, code)])
        case "RANGE", ends:
            return [ends]
        case "CATEGORY", name:
            ranges = _CATEGORIES[str(name).rpartition("_")[2]]
            return _others(ranges) if "_NOT_" in str(name) else ranges
        case "IN", [first, *rest] if str(first[0]) == "NEGATE":
            return _others(one for item in rest for one in _ranges(item))
        case "IN", items:
            return [one for item in items for one in _ranges(item)]
    return _others(_LINE_ENDS)


def _others(ranges: Iterable[tuple[int, int]]) -> Ranges:
    others, first = [], 0
    for low, high in [*sorted(ranges), (0x110000, 0x110000)]:
        if low > first:
            others.append((first, low - 1))
        first = max(first, high + 1)
    return others


def _character(ranges: Ranges) -> str:
    """One of these characters, as JSON writes it."""
    plain = _others([*_others(ranges), *_others(_UNESCAPED)])
    escaped = [(letter, letter) for code, letter in _ESCAPES.items() if any(a <= code <= b for a, b in ranges)]
    if not plain and not escaped:
        raise UnsupportedPattern("a control character or a surrogate")
    if not escaped:
        return _class(plain)
    return f"({_class(plain) + '|' if plain else ''}{_class([(0x5C, 0x5C)])}{_class(escaped)})"


def _class(ranges: Ranges) -> str:
    return "[" + "".join(f"\\U{low:08X}-\\U{high:08X}" for low, high in ranges) + "]"
