"""Selects the dependency groups and extras of a list of packages."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line, some_of
from idunno.models.requirements import applies
from idunno.models.requirements.install_options import Lock
from idunno.models.requirements.lines import name_of

MAIN: Final = "main"
"""The group of the main dependencies. Naming it turns the default groups off."""
DEVELOPMENT: Final = re.compile(
    r"\b(dev|develop(ment)?|test(s|ing)?|lint(ers?|ing)?|docs?|typ(es|ing)|format(ting)?|ci|notebooks?|jupyter)\b"
)
ALTERNATIVES_MAX: Final = 100
"""Each takes a pass over the list."""
TRUE: Final = 'python_version >= "3"'
FALSE: Final = 'python_version < "3"'
_OPERAND: Final = r"""("[^"]*"|'[^']*'|\b[a-z_.]+\b)"""
_COMPARISON: Final = re.compile(rf"{_OPERAND}\s*([<>=!~]+|\bnot\s+in\b|\bin\b)\s*{_OPERAND}")
_LINUX: Final = {"sys_platform": "linux", "platform_system": "Linux", "os_name": "posix"}


@dataclass(frozen=True, slots=True)
class Listed:
    """A package in a list, or an option of pip."""

    requirement: str
    """Its name, extras and versions, or the option. A path or URL may have no name."""
    markers: Sequence[str] = ()
    """All of them must hold."""
    hashes: Sequence[str] = ()
    source: str | Path = ""
    """Its URL, path or private index; "": a public index."""
    wheels: Sequence[str] = ()
    """The names of the files that a lock has hashes for, if it tells them."""
    python: str = ""
    """The specifier of the Pythons that a lock allows for it."""
    has_index_option: bool = False
    """Its line goes on with one, which pip accepts and ignores."""
    is_virtual: bool = False
    """It is a folder of the project that its tool does not install."""


@dataclass(frozen=True, slots=True)
class Selection:
    """The groups and extras to install, by their normalised names."""

    groups: tuple[str, ...] = ()
    extras: tuple[str, ...] = ()

    def flags(self) -> list[str]:
        return [*(f"--group {name}" for name in self.groups), *(f"--extra {name}" for name in self.extras)]

    def decide(self, marker: str) -> str:
        """The marker without its tests of groups and extras, which a worker could not evaluate.
        It is "" or FALSE if they decide it."""
        decided = _COMPARISON.sub(self._decide, marker)
        if decided == marker:
            return marker
        if _holds(decided, others=FALSE):
            return ""
        return decided if _holds(decided, others=TRUE) else FALSE

    def _decide(self, comparison: re.Match[str]) -> str:
        left, operator, right = comparison.groups()
        chosen = {"extra": self.extras, "extras": self.extras, "dependency_groups": self.groups}
        variable, value = (left, right) if left in chosen else (right, left)
        if variable not in chosen:
            return comparison[0]
        is_chosen = name_of(value[1:-1]) in chosen[variable]
        return TRUE if is_chosen == (operator in ("==", "in")) else FALSE


@dataclass(frozen=True, slots=True)
class PackageList:
    """A file that lists packages."""

    read: Callable[[Selection], Iterable[Listed]]
    groups: Collection[str] = ()
    extras: Collection[str] = ()
    default_groups: Collection[str] = ()
    """Those that its own tool installs unasked."""
    conflicts: Sequence[Collection[str]] = ()
    """Sets of flags that exclude each other."""
    lock: Lock | None = None

    def select(self, file: Path, groups: Sequence[str], extras: Sequence[str]) -> Selection:
        """Raises InvalidArgument."""
        named = set(map(name_of, groups))
        if MAIN not in named:
            named |= {name for name in self.default_groups if name in self.groups and not DEVELOPMENT.search(name)}
        if MAIN not in self.groups:
            named.discard(MAIN)
        selection = Selection(tuple(sorted(named)), tuple(sorted(set(map(name_of, extras)))))
        offered = Selection(tuple(self.groups), tuple(self.extras)).flags()
        if unknown := [flag for flag in selection.flags() if flag not in offered]:
            advice = f"choose from {some_of(offered, 20)}" if offered else "choose another file with --requirements"
            raise InvalidArgument(one_line(f"{file} has no {unknown[0].removeprefix('--')}: {advice}"))
        if clash := self._clash(selection):
            advice = f"choose one; `--group {MAIN}` turns default groups off"
            raise InvalidArgument(one_line(f"in {file}, {' and '.join(clash)} exclude each other: {advice}"))
        return selection

    def alternatives(self, selection: Selection) -> Iterator[tuple[str, Selection]]:
        """Each flag that could be added, with the selection that it gives."""
        wider = {f"--extra {name}": replace(selection, extras=(*selection.extras, name)) for name in self.extras}
        wider |= {f"--group {name}": replace(selection, groups=(*selection.groups, name)) for name in self.groups}
        for flag, one in list(wider.items())[:ALTERNATIVES_MAX]:
            if flag not in selection.flags() and not self._clash(one):
                yield flag, one

    def packages(self, selection: Selection) -> Iterator[Listed]:
        for one in self.read(selection):
            markers = [selection.decide(marker) for marker in one.markers]
            if FALSE not in markers:
                yield replace(one, markers=list(filter(None, markers)))

    def _clash(self, selection: Selection) -> list[str]:
        chosen = ([flag for flag in selection.flags() if flag in conflict] for conflict in self.conflicts)
        return next((flags for flags in chosen if len(flags) > 1), [])


def may_apply_on_linux(markers: Iterable[str]) -> bool:
    return all(_holds(marker, others=TRUE, **_LINUX) for marker in markers)


def _holds(marker: str, *, others: str, **known: str) -> bool:
    """The marker's value if all comparisons of unknown variables are `others`. Markers have no
    negation, so TRUE tells whether it can hold, and FALSE whether it must."""

    def assume(comparison: re.Match[str]) -> str:
        is_known = comparison[0] in (TRUE, FALSE) or comparison[1] in known or comparison[3] in known
        return comparison[0] if is_known else others

    return applies(";" + _COMPARISON.sub(assume, marker), "", **known)
