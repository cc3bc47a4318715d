# Chooses the releases of a project's packages, in turns with pip (decision 76).
#
# Rule 1: pip gets exact pins, so it finds a conflict at once. With ranges, it would download
#         release after release, and end at the newest that fits, not at the nearest.
# Rule 2: a version that the owner wrote moves only with RELAX, and never if only its hashes tell
#         it from a namesake.
# Rule 3: in a conflict, the dependency moves. If none of its releases fits, a package that needs
#         it moves, and last one that has saved a model file.
# Rule 4: what locked releases declare of each other does not count: the lock's tool has settled it,
#         perhaps by an override. Only a lock for one system gets the dependencies that it lacks.
from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache
from typing import Final, NamedTuple

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.version import Version

from idunno.models.kinds.releases import numbers_of
from idunno.models.known import undeclared
from idunno.models.requirements import CONSTRAINT, NEVER, NO_DEPS, RELAX, WHEELS, applying, split_hashes
from idunno.models.requirements.lines import name_of
from idunno.worker.environments.preferences import Wanted

SINGLE_STEPS: Final = 4
"""After these, a package moves by minor releases: boto3 has hundreds of patches in each."""
_parsed: Final = cache(Requirement)


class Demand(NamedTuple):
    """What one package asks of another, in a conflict."""

    parent: str
    specifiers: Sequence[SpecifierSet]
    """One for each release of the parent that pip has tried."""

    def admits(self, version: Version) -> bool:
        return any(_within(one, [version]) for one in self.specifiers)


class Fitting:
    """The state of the search. `wheels`: the releases of a package that have a wheel here,
    each with whether it is yanked."""

    def __init__(self, wanted: Wanted, wheels: Callable[[str], Mapping[Version, bool]]) -> None:
        self._mode, self._wheels = wanted.mode, cache(wheels)
        self._python, self._broken = wanted.python, applying(undeclared.BROKEN.split(), python=wanted.python)
        self._partly_broken = applying(undeclared.PARTLY_BROKEN.split(), python=wanted.python)
        self.releases = cache(self._releases)
        self._written = defaultdict[str, SpecifierSet](SpecifierSet)
        self._required: dict[str, set[str]] = {}  # with their extras
        lines = applying(wanted.lines, wanted.mode, wanted.python)
        self._brought = {name_of(line) for line in lines if line.startswith(WHEELS)}
        self._hashed = {name_of(line.removeprefix(CONSTRAINT)) for line in lines if split_hashes(line)[1]}
        lock, self._is_exact = wanted.options.lock, wanted.is_exact
        self._keeps_pins = self._is_exact or (wanted.options.keeps_pins and wanted.mode != RELAX)
        self._is_for_one_system = lock is not None and lock.is_for_one_system
        self._locked = set[str]()
        if lock:
            self._hashed &= set(wanted.options.private)
            self._locked = {name_of(line) for line in lines if not line.startswith(CONSTRAINT)}
            self._locked -= set(wanted.options.added)
        for line in (line for line in lines if not line.startswith((WHEELS, NO_DEPS))):
            one = _parsed(split_hashes(line.removeprefix(CONSTRAINT))[0])
            self._written[name_of(one.name)] &= one.specifier
            if not line.startswith(CONSTRAINT):
                self._required.setdefault(name_of(one.name), set()).update(one.extras)
        self._left_out = {name for name, specifier in self._written.items() if NEVER in map(str, specifier)}
        self._preferred = {name_of(one[0]): one for one in wanted.preferences}
        self._saved = wanted.preferences
        adds_setuptools = lock.has_setuptools if lock and self._is_exact else bool(wanted.mode)
        if adds_setuptools and NO_DEPS not in lines and self.releases("setuptools"):
            self._preferred["setuptools"] = [undeclared.SETUPTOOLS]
            self._required.setdefault("setuptools", set())
        self._demands = defaultdict[str, list[Demand]](list)
        self._rejected = defaultdict[str, set[Version]](set)
        self._parents = defaultdict[str, set[str]](set)
        self._waived = set[str]()

    def _releases(self, name: str) -> list[Version]:
        """Those that can work here, the newest first."""
        found = sorted(self._wheels(name), reverse=True)
        if not self._mode or name in self._hashed:
            return found
        working = self._working(name)
        return found if self._keeps_pins and not _within(self._written.get(name, SpecifierSet()), working) else working

    def _working(self, name: str) -> list[Version]:
        found = sorted(self._wheels(name), reverse=True)
        broken = [_specifier(line) for line in self._broken if name_of(line) == name]
        for line in (line for line in undeclared.NEEDS if name_of(line) == name and _within(_specifier(line), found)):
            needs = [(_specifier(one), self._wheels(name_of(one))) for one in undeclared.NEEDS[line].split()]
            broken += [_specifier(line) for wanted, there in needs if there and not _within(wanted, there)]
        return [version for version in found if not any(_within(one, [version]) for one in broken)]

    def follows(self, parent: str, version: Version, dependency: str) -> bool:
        """Whether pip gets a dependency that a release declares (rule 4)."""
        if not self._is_locked(parent, version):
            return True
        if self._is_exact:
            return self._is_for_one_system and dependency not in self._locked
        return dependency not in self._locked or not self._is_locked(dependency, self._held(dependency))

    def _is_locked(self, name: str, version: Version | None) -> bool:
        return name in self._locked and (version is None or bool(_within(self._written[name], [version])))

    def lacking(self) -> dict[str, str]:
        """The requirements that cannot be had, by name."""
        names = (name for name in self._required if not self.is_left_out(name) and name not in self._brought)
        return {name: f"{name}{self._written[name]}" for name in names if not self._options(name)}

    def unmet(self) -> list[str]:
        """The requirements of which no release has a wheel that works, whatever might move."""
        names = (name for name in self._required if name not in self._left_out | self._brought)
        return [f"{name}{self._written[name]}" for name in names if not self._has(name, self._written[name])]

    def missed(self) -> list[str]:
        """The saved releases that have no wheel, or lack one for what they need."""

        def is_met(preference: Sequence[str]) -> bool:
            release, *beside = (line.removeprefix(CONSTRAINT) for line in applying(preference, python=self._python))
            needed = (line for line in beside if name_of(line) in {"numpy", *self._required})
            return all(self._has(name_of(line), _specifier(line)) for line in (release, *needed))

        met = {name_of(one[0]).removesuffix("-cpu") for one in self._saved if is_met(one)}
        return [one[0] for one in self._saved if name_of(one[0]).removesuffix("-cpu") not in met]

    def next_release(self, line: str) -> tuple[int, ...]:
        """The numbers of the first one after those that the line names; () if there is none."""
        point = _point_of(_specifier(line))
        return min((one.release for one in self._working(name_of(line)) if one.release >= point), default=())

    def _has(self, name: str, specifier: SpecifierSet) -> bool:
        avoided = [_specifier(line) for line in self._partly_broken if name_of(line) == name]
        releases = _within(specifier, self._working(name))
        return any(not any(_within(one, [release]) for one in avoided) for release in releases)

    def is_left_out(self, name: str) -> bool:
        return name in self._left_out or (self._may_move(name) and not self.releases(name))

    def lines(self) -> list[str]:
        """The requirements and constraints for pip's next turn."""
        names = dict.fromkeys([*self._preferred, *self._written, *self._required])
        return [self._line(name) for name in names if name not in self._brought and not self.is_left_out(name)]

    def _line(self, name: str) -> str:
        held = self._held(name)
        versions = f"=={held}" if held else str(self._written[name])
        if name not in self._required:
            return f"{CONSTRAINT}{name}{versions}"
        extras = ",".join(sorted(self._required[name]))
        return f"{name}[{extras}]{versions}" if extras else f"{name}{versions}"

    def undeclared_by(self, name: str, version: Version, declared: Collection[str]) -> list[str]:
        """More requirements of a release, for packages that are installed anyway."""
        for other in declared:
            self._parents[other].add(name)
        installed = {*declared, *self._required} - self._waived - self._brought
        needs = _rows(undeclared.NEEDS, name, version)
        contemporaries = _rows(undeclared.CONTEMPORARIES, name, version)
        preferred = [
            line.removeprefix(CONSTRAINT) for line in applying(self._preferred.get(name, ())[1:], python=self._python)
        ]
        lines = [line for line in (*needs, *contemporaries, *preferred) if name_of(line) in installed]
        return [line for line in lines if self._can_meet(line, is_needed=line in needs)]

    def _can_meet(self, line: str, *, is_needed: bool) -> bool:
        """Only a need may move a package, and not one that has saved a model file."""
        name = name_of(line)
        options, held = self._options(name), self._held(name)
        if not is_needed or name in self._preferred:
            options = [held] if held else _within(self._written[name], options)
        return bool(_within(_specifier(line), options)) and not self.is_left_out(name)

    def settle(self, conflicts: Mapping[str, Sequence[Demand]]) -> bool:
        """Change something for the next turn (rule 3). False if nothing is left to try."""
        for name, demands in conflicts.items():
            before = self._held(name)
            self._demands[name] += demands
            if self._fitting(name) and self._held(name) != before:
                return True
        causes = self._causes(conflicts)
        held = {name: self._held(name) for name in causes}
        self._demands.clear()  # they may be those of a release that goes now
        movable = [name for name in causes if self._may_move(name) and (self._written[name] or name in self._required)]
        movable = [name for name in movable if name not in self._preferred and name not in self._left_out]
        if not movable and not self._waived.issuperset(conflicts):
            self._waived.update(conflicts)
            return True
        movable += [name for name in causes if name in self._preferred and self._options(name)[1:]]
        if movable:
            self._reject(movable[0], held[movable[0]])
        return bool(movable)

    def _causes(self, conflicts: Mapping[str, Sequence[Demand]]) -> list[str]:
        """The packages whose move may end the conflicts, the likeliest first."""
        causes = [name for name, demands in conflicts.items() if not demands]
        for name in conflicts:
            newest = self.releases(name)[:1]
            old_first = sorted(self._demands[name], key=lambda demand: any(map(demand.admits, newest)))
            causes += [demand.parent for demand in old_first]
        for name in causes:  # grows during the loop
            if not self._written[name]:
                causes += sorted(self._parents[name] - set(causes))
        return causes

    def _reject(self, name: str, held: Version | None) -> None:
        options, rejected = self._options(name), self._rejected[name]
        if held is None:  # pip has tried them all
            rejected.update(_within(self._written[name], options))
        elif len(rejected) < SINGLE_STEPS:
            rejected.add(held)
        else:
            rejected.update(one for one in options if one.release[:2] == held.release[:2])
        if not self._options(name) and self._may_move(name):
            self._left_out.add(name)

    def _may_move(self, name: str) -> bool:
        return self._mode == RELAX and name not in self._hashed | self._brought

    def _options(self, name: str) -> list[Version]:
        """The releases that a package may have, the best first."""
        written = self._written[name]
        aim = _specifier(self._preferred[name][0]) if name in self._preferred else written
        ordered = _nearest(aim, set(self.releases(name)) - self._rejected[name])
        ordered.sort(key=lambda one: self._wheels(name)[one] and str(aim) != f"=={one}")
        allowed = _within(written, ordered)
        return list(dict.fromkeys([*allowed, *ordered])) if self._may_move(name) else allowed

    def _fitting(self, name: str) -> list[Version]:
        return [version for version in self._options(name) if all(one.admits(version) for one in self._demands[name])]

    def _held(self, name: str) -> Version | None:
        """The release that pip must take; None: any within the owner's range."""
        best, written = (self._fitting(name) or self._options(name))[:1], self._written[name]
        is_open = name not in self._preferred and _within(written, best) and not re.fullmatch("==[^*]*", str(written))
        return None if is_open or not best else best[0]


def _nearest(aim: SpecifierSet, versions: Collection[Version]) -> list[Version]:
    """Those within `aim`, then those of its minor release, then later ones, then earlier ones."""
    point = _point_of(aim)
    later = sorted(one for one in versions if one.release >= point)
    others = [*later, *sorted(set(versions) - set(later), reverse=True)]
    others.sort(key=lambda one: (one.is_prerelease, one.release[:2] != point[:2]))
    return list(dict.fromkeys([*aim.filter(sorted(versions, reverse=True)), *others]))


def _point_of(aim: SpecifierSet) -> tuple[int, ...]:
    return tuple(max((numbers_of(one.version) for one in aim), default=[]))


def _within(specifier: SpecifierSet, versions: Iterable[Version]) -> list[Version]:
    return [one for one in versions if specifier.contains(one, prereleases=True)]


def _specifier(line: str) -> SpecifierSet:
    return _parsed(line).specifier


def _rows(table: Mapping[str, str], name: str, version: Version) -> list[str]:
    keys = (key for key in table if name_of(key) == name and _within(_specifier(key), [version]))
    return [line for key in keys for line in table[key].split()]
