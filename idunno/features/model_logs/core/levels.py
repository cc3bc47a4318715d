"""The level of a printed line, as far as the line states one."""

from __future__ import annotations

import re
from typing import Final

LEVELS: Final = ("debug", "info", "warning", "error")
DEBUG, INFO, WARNING, ERROR = LEVELS
HEAD_CHARACTERS: Final = 120
"""A level follows at most a time and a logger's name. Later, such a word is part of the message."""

_BY_WORD: Final = {
    **dict.fromkeys(("trace", "debug", "10", "20"), DEBUG),
    **dict.fromkeys(("info", "notice", "30"), INFO),
    **dict.fromkeys(("warn", "warning", "40"), WARNING),
    **dict.fromkeys(("error", "severe", "crit", "critical", "fatal", "panic", "50", "60"), ERROR),
}
"""The numbers are those of pino and Bunyan."""
_ANY: Final = "|".join(_BY_WORD)
_WORDS: Final = "|".join(filter(str.isalpha, _BY_WORD))
_FIELD: Final = re.compile(rf"""(?i)(?:"(?:level|levelname|severity)": ?|(?:^| )level=)"?({_ANY})\b""", re.ASCII)
_IN_HEAD: Final = re.compile(
    rf"(?<![\w/=.?&])({_WORDS.upper()})(?![\w/=])|(?i:\[({_WORDS}) *\]|(?:^|\dZ? )({_WORDS}):)|\w(Warning): ", re.ASCII
)
"""As in `ERROR`, `[error]`, `error:` and `UserWarning:`, but not in the path of an access log."""


def stated_level(text: str) -> str:
    """One of LEVELS, or ""."""
    found = _FIELD.search(text)
    if not text.startswith("{"):  # a field after the line's own level is part of its message
        found = _IN_HEAD.search(text, 0, min(HEAD_CHARACTERS, found.start() if found else len(text))) or found
    return _BY_WORD["".join(found.groups("")).lower()] if found else ""
