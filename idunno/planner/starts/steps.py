"""The programs that a start command runs, through its shells, scripts and wrappers."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, TypeAlias

from idunno.models.hosted.variables import expanded
from idunno.planner.starts.shell import ASSIGNMENT, Words, assignments, commands_of, words_of

SCRIPTS_MAX: Final = 20
"""A script may call itself."""
_SHELLS: Final = ("sh", "bash", "ash", "dash", "zsh", "source", ".")
_WRAPPERS: Final = ("exec", "env", "nohup", "tini", "dumb-init", "--")
_ALL_ARGUMENTS: Final = ("$@", "${@}", "$*")

ScriptReader: TypeAlias = Callable[[str], tuple[str, str] | None]
"""Takes a path, and returns the name and text of the project's shell script there."""


@dataclass(frozen=True, slots=True)
class Step:
    """One program, with the values of the known variables in its words."""

    source: str
    words: Words
    directory: str


class Shell:
    """The state of a shell that follows a command."""

    def __init__(self, variables: Mapping[str, str], read_script: ScriptReader) -> None:
        self.exported: dict[str, tuple[str, str]] = {}
        """The source and the value of each variable that the command itself sets."""
        self._variables, self._read_script = dict(variables), read_script
        self._directory, self._scripts, self._exports_all = "", 0, False

    def steps(self, source: str, words: Words) -> Iterator[Step]:
        match self._without_prefixes(source, words):
            case ():
                return
            case ("export", *names):
                self._variables |= assignments(names)
                for name in (one.partition("=")[0] for one in names):
                    self.exported[name] = source, self._variables.get(name, "")
            case ("set", flags, *more) if "a" in flags or "allexport" in more:
                self._exports_all = flags.startswith("-")
            case ("cd", directory):
                if "$" not in directory:  # else it is the script's own folder, as a rule
                    self._directory = posixpath.join(self._directory, directory)
            case program:
                yield from self._program(source, program)

    def _without_prefixes(self, source: str, words: Words) -> Words:
        """Applies the assignments before a program."""
        rest, own = [one for word in words for one in self._fields(word)], dict[str, str]()
        while rest and (ASSIGNMENT.fullmatch(rest[0]) or posixpath.basename(rest[0]) in _WRAPPERS):
            own |= assignments([rest.pop(0)])
        self._variables |= own
        for name, value in own.items():
            if rest or self._exports_all or name in self.exported:
                self.exported[name] = source, value
        return tuple(rest)

    def _fields(self, word: str) -> Words:
        """A variable may hold several options, or a whole command."""
        if "\n" in word or re.search(r"&&|;", word):  # the text of `sh -c` may set its own variables
            return (word,)
        value = expanded(word, self._variables)
        has_options = word.startswith("$") and re.search(r"(^| )--?[a-z]", value)
        return words_of(value) if has_options else (value,)

    def _program(self, source: str, words: Words) -> Iterator[Step]:
        rest = list(words)
        if posixpath.basename(rest[0]) in _SHELLS:
            del rest[0]
            while len(rest) > 1 and rest[0].startswith("-"):
                if re.fullmatch(r"-\w*c\w*", rest.pop(0)) and self._scripts < SCRIPTS_MAX:
                    yield from self._script(source, rest[0], tuple(rest[2:]))
                    return
        script = self._read_script(posixpath.join(self._directory, rest[0])) if rest else None
        if script is not None and self._scripts < SCRIPTS_MAX:
            yield from self._script(*script, tuple(rest[1:]))
        else:
            yield Step(source, words, self._directory)

    def _script(self, source: str, text: str, arguments: Words) -> Iterator[Step]:
        self._scripts += 1
        for command in commands_of(text):
            words = (one for word in command for one in (arguments if word in _ALL_ARGUMENTS else (word,)))
            yield from self.steps(source, tuple(words))
