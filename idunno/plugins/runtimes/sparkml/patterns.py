# Translates a regular expression of Java to one of Python.
#
# Rule 1: only what both engines match alike is taken: characters, flat classes, groups,
#         alternatives, and greedy or lazy repetition.
# Rule 2: nothing may match an empty string, or repeat one. The engines continue differently there.
from __future__ import annotations

import re
import string
import sys
import unicodedata
from functools import cache
from itertools import groupby
from typing import Final

PATTERN_LENGTH_MAX: Final = 2000
DEPTH_MAX: Final = 30
_ANY: Final = r"[^\n\r\x85\u2028\u2029]"
_CONTROLS: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f", "a": "\a", "e": "\x1b"}
_POSIX: Final = {
    "Lower": "a-z",
    "Upper": "A-Z",
    "Alpha": "a-zA-Z",
    "Digit": "0-9",
    "Alnum": "a-zA-Z0-9",
    "Punct": re.escape(string.punctuation),
    "Space": r"\s",
    "Blank": r" \t",
}
_CATEGORY: Final = re.compile(r"L[ultmo]?|M[nce]?|N[dlo]?|P[cdseifo]?|S[mcko]?|Z[slp]?")
_ESCAPE: Final = re.compile(r"\\(?:[pP]\{\w+\}|[pP][A-Z]|x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|.)", re.DOTALL)
_REPETITION: Final = re.compile(r"(?:([*?])|\+|\{([0-9]{1,4})(?:,[0-9]{0,4})?\})\??")


class Untranslatable(Exception):
    """The message names the part of the pattern."""


def translate(pattern: str) -> re.Pattern[str]:
    """Raises Untranslatable."""
    if len(pattern) > PATTERN_LENGTH_MAX:
        raise Untranslatable(f"more than {PATTERN_LENGTH_MAX:,} characters")
    parser = _Parser(pattern)
    text, may_be_empty = parser.alternatives(0)
    if parser.rest:
        raise Untranslatable("an unmatched )")
    if may_be_empty:
        raise Untranslatable("a match that may be empty")
    try:
        return re.compile(text, re.ASCII)  # as Java's \s, \w and \d are
    except re.error as error:
        raise Untranslatable(error.msg) from None


class _Parser:
    """The methods return Python's text, and whether it may match an empty string."""

    def __init__(self, pattern: str) -> None:
        self.rest = pattern

    def _take(self, start: str) -> bool:
        found, self.rest = self.rest.startswith(start), self.rest.removeprefix(start)
        return found

    def alternatives(self, depth: int) -> tuple[str, bool]:
        found = [self._sequence(depth)]
        while self._take("|"):
            found.append(self._sequence(depth))
        return "|".join(text for text, _ in found), any(empty for _, empty in found)

    def _sequence(self, depth: int) -> tuple[str, bool]:
        texts, all_empty = [], True
        while self.rest and self.rest[0] not in "|)":
            text, empty = self._atom(depth)
            if repetition := _REPETITION.match(self.rest):
                if empty:
                    raise Untranslatable("a repeated group that may be empty")
                self._take(repetition[0])
                text, empty = text + repetition[0], bool(repetition[1]) or int(repetition[2] or 1) == 0
            texts.append(text)
            all_empty &= empty
        return "".join(texts), all_empty

    def _atom(self, depth: int) -> tuple[str, bool]:
        if self._take("(?:") or (not self.rest.startswith("(?") and self._take("(")):
            if depth >= DEPTH_MAX:
                raise Untranslatable(f"more than {DEPTH_MAX} nested groups")
            text, empty = self.alternatives(depth + 1)
            if not self._take(")"):
                raise Untranslatable("an unmatched (")
            return f"(?:{text})", empty
        if self._take("["):
            return self._class(), False
        if self._take("."):
            return _ANY, False
        if self.rest[0] in "(^$*+?{":
            raise Untranslatable(self.rest[:3] if self.rest[0] == "(" else f"this use of {self.rest[0]}")
        return f"[{self._member()[0]}]", False

    def _class(self) -> str:
        negation, members = "^" * self._take("^"), list[str]()
        while not (members and self._take("]")):
            if not self.rest or self.rest.startswith(("[", "]", "&&")):
                raise Untranslatable("a class that is nested, intersected or not closed")
            text, is_one = self._member()
            if self.rest.startswith("-") and not self.rest.startswith("-]"):
                self._take("-")
                if not is_one or self.rest[:1] in "[" or not (last := self._member())[1]:
                    raise Untranslatable("a - in a class that is neither its last member nor in a range")
                text += f"-{last[0]}"
            members.append(text)
        return f"[{negation}{''.join(members)}]"

    def _member(self) -> tuple[str, bool]:
        """As a part of a class, and whether it is one character."""
        found = escape[0] if (escape := _ESCAPE.match(self.rest)) else self.rest[0]
        self._take(found)
        name = found[1:]
        if name in tuple("sSwWdD"):
            return found, False
        if name[:1] in ("p", "P") and _CATEGORY.fullmatch(name[1:].strip("{}")):
            return _category(name[1:].strip("{}"), is_member=name[0] == "p"), False
        if name[:1] == "p" and name[1:].strip("{}") in _POSIX:
            return _POSIX[name[1:].strip("{}")], False
        if name[:1] in ("x", "u") and name[1:]:
            character = chr(int(name[1:], 16))
        elif name in _CONTROLS or not name[:1].isalnum():
            character = _CONTROLS.get(name, found[-1])
        else:
            raise Untranslatable(found)
        if found == "\\" or "\ud800" <= character <= "\udfff":
            raise Untranslatable(ascii(found).strip("'"))
        return f"\\U{ord(character):08x}", True


@cache
def _category(name: str, *, is_member: bool) -> str:
    """The ranges of the characters in, or outside, a general category of Unicode."""
    ranges, first = [], 0
    for category, run in groupby(map(unicodedata.category, map(chr, range(sys.maxunicode + 1)))):
        after = first + sum(1 for _ in run)
        if category.startswith(name) == is_member:
            ranges.append(f"\\U{first:08x}-\\U{after - 1:08x}")
        first = after
    return "".join(ranges)
