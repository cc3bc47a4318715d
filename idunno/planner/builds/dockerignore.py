"""Reads a .dockerignore. Unlike those of .gitignore, its patterns all begin at the top folder."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import NamedTuple


class _Rule(NamedTuple):
    parts: list[str]
    is_exception: bool


class DockerIgnore:
    """The rules of one file. The last one that matches a path, or a folder above it, decides."""

    def __init__(self, text: str) -> None:
        lines = [line.strip() for line in text.splitlines() if not line.startswith("#")]
        self._rules = [_rule(line) for line in lines if line.lstrip("!")]

    def excludes(self, name: str) -> bool:
        for rule in reversed(self._rules):
            if len(rule.parts) in _positions(rule.parts, name):
                return not rule.is_exception
        return False

    def asks_for(self, name: str) -> bool:
        """Whether an exception names this path, or one below it, and not only by a wildcard."""
        parts = name.split("/")
        exceptions = (rule.parts for rule in self._rules if rule.is_exception)
        return any(one[: len(parts)] == parts or one[:2] == ["**", parts[-1]] for one in exceptions)

    def may_include_below(self, folder: str) -> bool:
        """Whether an exception may match something in an excluded folder."""
        return any(rule.is_exception and _positions(rule.parts, folder) for rule in self._rules)


def _rule(line: str) -> _Rule:
    pattern = posixpath.normpath(line.removeprefix("!").strip()).lstrip("/")
    pattern = re.sub(r"\[!([^]]+)]", r"[\1!]", pattern)  # only `^` negates a class
    pattern = re.sub(r"\\(.)", _literal, pattern.replace("[^", "[!"))
    pattern = re.sub(r"(^|/)\*\*(?!/)", r"\1**/*", pattern)  # as in `**.log` and `logs/**`
    pattern = re.sub(r"(?<=[^/])\*\*/", "*/**/", pattern)  # as in `data**/*.csv`
    return _Rule(pattern.split("/"), line.startswith("!"))


def _literal(escape: re.Match[str]) -> str:
    return f"[{escape[1]}]" if escape[1] in "*?[" else escape[1]


def _positions(pattern: Sequence[str], name: str) -> set[int]:
    """The numbers of the pattern's parts that the path can use up."""
    positions = _skipping_stars(pattern, {0})
    for part in name.split("/"):
        following = set()
        for at in positions:
            if at == len(pattern) or pattern[at] == "**":
                following.add(at)
            elif fnmatchcase(part, pattern[at]):
                following.add(at + 1)
        if not following:
            return following
        positions = _skipping_stars(pattern, following)
    return positions


def _skipping_stars(pattern: Sequence[str], positions: set[int]) -> set[int]:
    """`**` also stands for no folder."""
    for at, part in enumerate(pattern):
        if part == "**" and at in positions:
            positions.add(at + 1)
    return positions
