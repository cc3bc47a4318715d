"""Evaluates a shell's tests of variables. None stands for a value or result that is not known."""

from __future__ import annotations

import glob
import operator
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Final

from idunno.models.hosted.variables import LINE_LENGTH_MAX
from idunno.planner.starts.shell import ASSIGNMENT

TESTS: Final = ("[", "[[", "test", "case")
WORDS_MAX: Final = 100
"""Of one test."""
_OF_THE_MACHINE: Final = re.compile(r"PORT|HOME|PATH|PWD|USER|E?UID|HOSTNAME|OSTYPE|RANDOM|SHELL|TMPDIR|BASH\w*|0")
_VARIABLE: Final = (
    r"\$(?P<name>[A-Za-z_]\w*|[\d#])"
    r"|\$\{(?P<braced>\w+)(?:(?P<how>:?[-=+?]|,,(?=\})|\^\^(?=\}))(?P<word>[^{}]*))?\}"
)
_IN_QUOTES: Final = re.compile(rf"{_VARIABLE}|(?P<text>[^$`\\]+)|.")
_IN_A_WORD: Final = re.compile(rf"""{_VARIABLE}|(?P<text>[^$`\\"'(~]+)|'(?P<single>[^']*)'|"(?P<double>[^"]*)"|.""")
_OF_NUMBERS: Final = {f"-{name}": getattr(operator, name) for name in ("eq", "ne", "lt", "le", "gt", "ge")}


def negated(result: bool | None) -> bool | None:
    return None if result is None else not result


def all_of(results: Iterable[bool | None]) -> bool | None:
    found = set(results)
    if False in found:
        return False
    return None if None in found else True


def any_of(results: Iterable[bool | None]) -> bool | None:
    return negated(all_of(map(negated, results)))


@dataclass(slots=True)
class Scope:
    """The variables and arguments of a script."""

    values: dict[str, str | None]
    is_complete: bool = True
    """Whether all other variables are unset."""
    arguments: Sequence[str | None] | None = ()

    def copy(self) -> Scope:
        return replace(self, values=dict(self.values))

    def forget(self) -> None:
        """After a command that may set any variable."""
        self.values, self.is_complete = dict.fromkeys(self.values), False

    def value(self, word: str, quote: Callable[[str], str] = str, parts: re.Pattern[str] = _IN_A_WORD) -> str | None:
        """A word after its expansions. `quote` is applied to what stands in quotes."""
        text = ""
        for part in parts.finditer(word):
            match part.lastgroup:
                case "text":
                    piece: str | None = part[0]
                case "single":
                    piece = quote(part["single"])
                case "double":
                    piece = self.value(part["double"], parts=_IN_QUOTES)
                    piece = piece and quote(piece)
                case None:  # such as a command's output
                    piece = None
                case _:
                    piece = self._expanded(part["name"] or part["braced"], part["how"] or "", part["word"] or "")
            if piece is None or len(text := text + piece) > LINE_LENGTH_MAX:
                return None
        return text

    def test(self, words: Sequence[str]) -> bool | None:
        """The result of a command, if it is a plain test."""
        match words if len(words) <= WORDS_MAX else ():
            case ["case", word, *patterns]:
                return any_of(self._matches(word, pattern) for pattern in patterns)
            case ["[[", *inner, "]]"] if "(" not in inner:
                return _combined(inner, "||", "&&", self._extended_test)
            case ["[", *inner, "]"] | ["test", *inner]:
                return self._posix_test(inner)
            case [word]:
                return {"true": True, ":": True, "false": False}.get(self.value(word) or "")
        return None

    def apply(self, words: Sequence[str], *, is_certain: bool) -> None:
        """Follow a command's changes. If it may not run, what it changes becomes unknown."""
        before = self.copy()
        match words:
            case ["eval", *_]:
                self.forget()
            case ["export" | "readonly" | "declare" | "local", *rest]:
                self._assign(rest)
            case ["unset", *names]:
                self.values = {name: value for name, value in self.values.items() if name not in names}
            case ["shift"] if is_certain and self.arguments is not None:
                self.arguments = self.arguments[1:]
            case ["shift", *_] | ["set", "--", *_]:
                self.arguments = None
            case [":", *rest]:
                self.value(" ".join(rest))  # as in `: "${MODE:=live}"`
            case _ if {"read", "for", "getopts"}.intersection(words[:2]):
                self.values |= dict.fromkeys([*words, "OPTARG", "REPLY"])
            case _ if all("=" in word for word in words):
                self._assign(words)
        if not is_certain:
            self.values |= {name: None for name, _ in before.values.items() ^ self.values.items()}

    def _assign(self, words: Sequence[str]) -> None:
        for word in words:
            if found := ASSIGNMENT.fullmatch(word):
                self.values[found[1]] = self.value(found[2])
            elif appended := re.match(r"(\w+)\+=", word):
                self.values[appended[1]] = None
            elif not re.fullmatch(r"[\w-]+", word):  # as in `export $(cat .env)`
                self.forget()

    def _lookup(self, name: str) -> tuple[bool, str | None]:
        """Whether a variable is set, and its value."""
        if name in self.values:
            return True, self.values[name]
        if not re.fullmatch(r"[1-9#]", name):
            return False, "" if self.is_complete and not _OF_THE_MACHINE.fullmatch(name) else None
        if self.arguments is None:
            return False, None
        if name == "#":
            return True, str(len(self.arguments))
        return (True, self.arguments[int(name) - 1]) if int(name) <= len(self.arguments) else (False, "")

    def _expanded(self, name: str, how: str, word: str) -> str | None:
        is_set, value = self._lookup(name)
        if value is None:
            return None
        is_given = bool(value) if how.startswith(":") else is_set
        match how.removeprefix(":"):
            case ",,":
                return value.lower()
            case "^^":
                return value.upper()
            case "+":
                return self.value(word) if is_given else ""
            case "-" if not is_given:
                return self.value(word)
            case "=" if not is_given:
                value = self.values[name] = self.value(word)
        return value

    def _matches(self, word: str, pattern: str) -> bool | None:
        text, wanted = self.value(word), self.value(pattern, glob.escape)
        if wanted == "*":
            return True
        if text is None or wanted is None or "[:" in wanted:
            return None
        return fnmatchcase(text, wanted.replace("[^", "[!"))

    def _extended_test(self, words: Sequence[str]) -> bool | None:
        match words:
            case ["!", *rest]:
                return negated(self._extended_test(rest))
            case [word, "=" | "==", pattern]:
                return self._matches(word, pattern)
            case [word, "!=", pattern]:
                return negated(self._matches(word, pattern))
        values = [value for value in map(self.value, words) if value is not None]
        try:
            return _compared(values) if len(values) == len(words) else None
        except ValueError:  # here a word may be arithmetic
            return None

    def _posix_test(self, words: Sequence[str]) -> bool | None:
        fields = []
        for word in words:
            if (value := self.value(word)) is None:
                return None
            fields += [value] if re.search("[\"']", word) else value.split()
        try:
            return _combined(fields, "-o", "-a", _compared) if len(fields) <= WORDS_MAX else None
        except ValueError:  # the shell reports it, and the test fails
            return None if {"-o", "-a", "("}.intersection(fields) else False


def _combined(
    words: Sequence[str], either: str, both: str, test: Callable[[Sequence[str]], bool | None]
) -> bool | None:
    for word, combine in ((either, any_of), (both, all_of)):
        if word in words[1:]:
            at = words.index(word, 1)
            return combine(_combined(side, either, both, test) for side in (words[:at], words[at + 1 :]))
    return test(words)


def _compared(fields: Sequence[str]) -> bool | None:
    """Raises ValueError for an invalid test, such as `[ $UNSET = a ]`."""
    match fields:
        case [] | [_]:
            return any(fields)
        case [left, "=" | "==", right]:
            return left == right
        case [left, "!=", right]:
            return left != right
        case [left, how, right] if how in _OF_NUMBERS:
            return bool(_OF_NUMBERS[how](int(left), int(right)))
        case ["!", *rest]:
            return negated(_compared(rest))
        case ["-n", text]:
            return bool(text)
        case ["-z", text]:
            return not text
    if {"=", "==", "!=", *_OF_NUMBERS}.intersection(fields):
        raise ValueError
    return None  # such as a test of a file
