"""Replaces secrets in what a model prints or raises. It guards against accidents only."""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Final
from urllib.parse import quote, quote_plus, unquote

MASK: Final = "***"
CHARACTERS_MIN: Final = 6
"""An .env file also has values such as "1" and "false", which occur in every text."""
_PASSWORD: Final = re.compile(r"://[^/:@\s]*:(\S+)@|(?i:password|pwd|secret|token|key)\"? ?[=:] ?[\"']?([^\s;&\"']+)")
"""Inside a URL, a connection string or JSON."""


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
        for form in self.forms:
            text = text.replace(form, MASK)
        return text


class MaskedOutput:
    """The output of a process, in which `mask` also finds what is split between two reads."""

    def __init__(self, read: Callable[[int], Awaitable[bytes]]) -> None:
        self.mask, self._read, self._held = Mask(), read, b""

    async def read(self, size: int) -> bytes:
        while piece := await self._read(size):
            if not self.mask.forms:
                return piece
            data = self.mask.text((self._held + piece).decode(errors="surrogateescape")).encode(
                errors="surrogateescape"
            )
            end = max(data.rfind(b"\n") + 1, len(data) - 4 * len(self.mask.forms[0]))  # 4: bytes of a character
            self._held = data[end:]
            if end:
                return data[:end]
        rest, self._held = self._held, b""
        return rest
