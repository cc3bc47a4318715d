"""Replaces secrets in what a model prints or raises. It guards against accidents only."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from typing import Final
from urllib.parse import quote, quote_plus, unquote

MASK: Final = "***"
CHARACTERS_MIN: Final = 6
"""An .env file also has values such as "1" and "false", which occur in every text."""
_PASSWORD: Final = re.compile(
    r"://[^/:@\s]*:(\S{1,2000})@|(?i:password|pwd|secret|token|key)\"? ?[=:] ?[\"']?([^\s;&\"']+)"
)
"""Inside a URL, a connection string or JSON."""
_CUT_INPUT: Final = re.compile(r"input_value=.{0,25}\.\.\..{0,25}(?=, input_type=)")
"""pydantic quotes both ends of all settings if one is missing, and no form matches a part."""


def _forms(value: str) -> Iterator[str]:
    """How the value, or its secret part, may appear within one line."""
    passwords = ["".join(groups) for groups in _PASSWORD.findall(value)]
    for part in (value, *passwords, *map(unquote, passwords)):
        yield from map(str.strip, part.splitlines())
        yield from (repr(part)[1:-1], repr(part.encode())[2:-1], quote(part), quote(part, safe=""), quote_plus(part))
        yield from (json.dumps(part, ensure_ascii=is_ascii)[1:-1] for is_ascii in (True, False))


class Mask:
    def __init__(self, values: Iterable[str] = ()) -> None:
        forms = {form for value in values for form in _forms(value) if len(form) >= CHARACTERS_MIN}
        self.forms = sorted(forms, key=lambda form: (-len(form), form))

    def text(self, text: str) -> str:
        text = _CUT_INPUT.sub(f"input_value={MASK}", text)
        for form in self.forms:
            text = text.replace(form, MASK)
        return text
