"""Reads the source of Python 3.12 on an older Python, well enough to find its imports and calls."""

from __future__ import annotations

import ast
import re
from typing import Final

_TYPE_PARAMETERS: Final = re.compile(rb"(?m)^([ \t]*(?:async def|def|class|type) \w+)\[.*?\](?= *[(:=])")
_TYPE_ALIAS: Final = re.compile(rb"(?m)^([ \t]*)type (?=\w+ *=)")
_F_STRING: Final = re.compile(  # before Python 3.11.5, `*+` ends wrongly here
    rb"""(?is)(?<=[\s(\[{,=+:])r?fr?("{3}|'{3}|"|')(?>(?:\{\{|\{[^{}]*\}|\\.|(?!\1).)*)\1?"""
)
_FIELD: Final = re.compile(rb"\{[^{}]*\}")


def parse_any(source: bytes) -> ast.Module:
    """Raises as `ast.parse` does."""
    try:
        return ast.parse(source)
    except SyntaxError:
        source = _TYPE_ALIAS.sub(rb"\1", _TYPE_PARAMETERS.sub(rb"\1", source))
        return ast.parse(_F_STRING.sub(lambda text: _FIELD.sub(_plain_field, text[0]), source))


def _plain_field(field: re.Match[bytes]) -> bytes:
    """Quotes, backslashes and line breaks in a field are new. The lines keep their numbers."""
    if re.search(rb"""["'\\\n]""", field[0]):
        return b"{_}" + b"\\\n" * field[0].count(b"\n")
    return field[0]
