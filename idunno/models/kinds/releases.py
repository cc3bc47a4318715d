# The releases that saved a model's files, against those that load them (decision 76).
#
# Rule 1: a saved release is preferred wherever requirements.txt leaves the choice open. The owner's
#         own pin and an empty file stay as they are.
# Rule 2: the model's process compares, because only it knows what is installed in the end.
from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models.kinds.files import made_file
from idunno.models.kinds.interface import ModelFile
from idunno.models.requirements import (
    CONSTRAINT,
    read_mode,
    read_requirements,
    split_hashes,
    wheel_of,
    with_preferences,
)
from idunno.models.requirements.lines import name_of
from idunno.plugins.runtimes import registry


@dataclass(frozen=True, slots=True)
class Release:
    """The release of a library that has saved a file."""

    package: str
    version: str
    """As in "1.7.*" if the file records no more."""
    beside: tuple[str, ...] = ()
    """Lines of a requirements.txt for what it needs, but does not declare."""
    builds: tuple[str, ...] = ()
    """The packages by which it can be installed; (): it cannot serve the model."""
    is_pickled: bool = False
    """The file has the library's internals, which no other release promises to read."""

    @property
    def specifier(self) -> str:
        return f"=={self.version}"


@dataclass(frozen=True, slots=True)
class Mismatch:
    """Files that are loaded by another release than the one that saved them."""

    release: Release
    files: Sequence[str]
    installed: str

    def __str__(self) -> str:
        release, were = self.release, "were" if self.files[1:] else "was"
        return f"{some_of(self.files)} {were} saved with {release.package} {release.version}, but {self.installed} is installed"

    @property
    def remedy(self) -> str:
        release = self.release
        pins = [release.package + release.specifier, *(line.partition(" ;")[0] for line in release.beside)]
        pin = f"pin {' and '.join(pins).replace(CONSTRAINT, '')} in its requirements.txt or lock, or "
        return f"{pin if release.builds else ''}train it with {self.installed}"


def saved_releases(models: Mapping[str, Path]) -> dict[Release, list[str]]:
    """The releases that model files record, each with the names of its files."""
    found: dict[Release, list[str]] = {}
    for name, path in models.items():
        for release in registry.releases_of(path):
            found.setdefault(release, []).append(name)
    return found


def preferring(requirements: ModelFile, models: Mapping[str, Path]) -> ModelFile:
    """A requirements.txt that prefers the releases of these model files. Raises OSError."""
    content = requirements.content if requirements.path is None else requirements.path.read_bytes()
    try:
        lines = read_requirements(content)
    except InvalidArgument:  # the worker reports it
        return requirements
    if read_mode(content):  # an exported version, which has its preferences
        return requirements
    changed = with_preferences(content, preferences_for(models, lines) if lines else ())
    return requirements if changed == content else made_file(requirements.name, changed)


def preferences_for(models: Mapping[str, Path], lines: Sequence[str] = ()) -> list[list[str]]:
    """The preferences for those releases of the model files that `lines` leave open."""
    # Of two releases of a library, the newer one is more likely to read both files.
    releases = sorted(saved_releases(models), key=lambda one: numbers_of(one.version))
    newest = {release.package: release for release in releases}
    return [
        [build + release.specifier, *(line for line in release.beside if not _excludes(line, releases))]
        for release in sorted(newest.values(), key=lambda one: one.package != "scikit-learn")
        if _is_open(release, lines)
        for build in release.builds
    ]


def mismatches(models: Mapping[str, Path]) -> Iterator[Mismatch]:
    """The saved releases that this process does not have."""
    from importlib.metadata import distributions

    for release, names in saved_releases(models).items():
        builds = (release.package, f"{release.package}-cpu")
        installed = next((one.version for name in builds for one in distributions(name=name)), "")
        if installed and not _admits(release.specifier, installed):
            yield Mismatch(release, names, installed)


def numbers_of(version: str) -> list[int]:
    return list(map(int, re.findall(r"\d{1,9}", version)))


def _is_open(release: Release, lines: Sequence[str]) -> bool:
    """Whether the lines admit both this release and others. A marker may not hold on the worker."""
    from packaging.requirements import Requirement

    own = [line.removeprefix(CONSTRAINT) for line in lines if _package(line) == release.package]
    if any(wheel_of(line) or name_of(line) not in release.builds for line in own):
        return False
    specifiers = [str(Requirement(split_hashes(line)[0]).specifier) for line in own]
    ranges = [one for one in specifiers if one != release.specifier and not re.fullmatch(r"==[^*]+", one)]
    versions = {release.version.replace("*", number) for number in ("0", "999")}
    return not own or any(_admits(one, version) for one in ranges for version in versions)


def _excludes(line: str, releases: Sequence[Release]) -> bool:
    """Whether the line is against one of the saved releases, which have worked together."""
    return any(one.package == _package(line) and not _is_open(one, [line]) for one in releases)


def _package(line: str) -> str:
    return name_of(line.removeprefix(CONSTRAINT)).removesuffix("-cpu")


def _admits(specifier: str, version: str) -> bool:
    from packaging.specifiers import SpecifierSet

    return SpecifierSet(specifier).contains(version, prereleases=True)
