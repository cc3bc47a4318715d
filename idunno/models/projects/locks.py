# Reads lock files, without their development groups.
#
# Rule 1: markers are passed on, never evaluated: the workers' platform is not known here.
# Rule 2: a package of a private index keeps its hashes, so no namesake can take its place. Others
#         lose theirs, which would refuse a wheel that was published or built after the lock.
from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, TypeAlias

from idunno.base.errors import InvalidArgument
from idunno.models.kinds.releases import numbers_of
from idunno.models.kinds.requirements import name_of
from idunno.models.projects.package_lists import (
    Listed,
    extras_of,
    from_table,
    private,
    pyproject,
    source_of,
    tables_of,
    toml_in,
)

Edge: TypeAlias = tuple[int, Sequence[str], Sequence[str]]
"""A dependency: the position of a package in its file, its extras, and markers."""
EDGES_MAX: Final = 100_000
"""Markers can multiply the paths to a package. A lock of 500 packages has a few thousand."""
_TRUTH: Final = {True: 'python_version >= "3"', False: 'python_version < "3"'}


def uv_lock(file: Path, app: Path) -> Iterator[Listed]:
    """`app`: the folder of the code, which selects the member of a workspace."""
    packages = toml_in(file).get("package", [])
    sources = [source_of(one["source"], file) for one in packages]

    def edges(at: int, extra: str) -> Iterator[Edge]:
        optional = packages[at].get("optional-dependencies", {})
        for needed in optional.get(extra, ()) if extra else packages[at].get("dependencies", ()):
            keys = needed.keys() & {"name", "version", "source"}
            found = [all(one.get(key) == needed[key] for key in keys) for one in packages].index(True)
            yield found, needed.get("extra", ()), [needed.get("marker", "")]

    members = {one.resolve(): at for at, one in enumerate(sources) if isinstance(one, Path)}
    own = [members[one] for one in (app.resolve(), *app.resolve().parents, file.parent.resolve()) if one in members]
    for at, markers in _reached([(at, (), ()) for at in own[:1] or members.values()], edges):
        wheels = packages[at].get("wheels", ()) if "registry" in packages[at]["source"] else ()
        yield _locked(packages[at], markers, sources[at], [one.get("hash") for one in wheels])


def pylock(file: Path) -> Iterator[Listed]:
    content = toml_in(file)
    groups = set(content.get("default-groups", ())) - {"dev"}
    for one in content["packages"]:
        marker = re.sub(  # pip knows neither of these variables in a requirement
            r"""["']([^"']*)["'] +(not +)?in +(extras|dependency_groups)""",
            lambda test: _TRUTH[(test[3] != "extras" and test[1] in groups) != bool(test[2])],
            one.get("marker", ""),
        )
        wheels, direct = one.get("wheels", []), one.get("vcs") or one.get("directory") or one.get("archive")
        index = one.get("index") or [*wheels, one.get("sdist", {})][0].get("url", "a local file")
        source = source_of(direct, file) if direct else private(index)
        if marker != _TRUTH[False]:
            yield _locked(one, [marker], source, [":".join(pair) for each in wheels for pair in each["hashes"].items()])


def pipfile_lock(file: Path) -> Iterator[Listed]:
    content = json.loads(file.read_bytes())
    indexes = content["_meta"].get("sources", ())
    unnamed = next(filter(None, (private(one["url"]) for one in indexes)), "")  # only direct packages name theirs
    for name, table in content["default"].items():
        one = from_table(name, table, file, indexes)
        source = one.source or ("" if "index" in table else unnamed)
        yield replace(one, source=source, hashes=table.get("hashes", ()) if source and "version" in table else ())


def poetry_lock(file: Path) -> Iterator[Listed]:
    content = toml_in(file)
    packages = content.get("package", [])
    for at, markers in _poetry_main(packages, file):
        one, origin = packages[at], packages[at].get("source", {})
        is_indexed = origin.get("type", "legacy") == "legacy"
        source = source_of({"registry" if is_indexed else origin["type"]: origin.get("url", "")}, file)
        files = one.get("files") or content["metadata"].get("files", {}).get(one["name"], ())
        yield _locked(one, markers, source, [each["hash"] for each in files if is_indexed])


def _poetry_main(packages: Sequence[Any], file: Path) -> Iterator[tuple[int, Sequence[str]]]:
    """The packages of the main group. Before Poetry 2, only the graph tells their markers."""
    if all("groups" in one for one in packages):
        for at, one in enumerate(packages):
            marker = one.get("markers", "")
            if "main" in one["groups"]:
                yield at, [marker if isinstance(marker, str) else marker.get("main", "")]
        return
    names = [name_of(one["name"]) for one in packages]

    def to(needed: Listed, extra: str = "") -> list[Edge]:
        markers = [
            re.sub(r'extra == "(.*?)"', lambda test: _TRUTH[name_of(test[1]) == extra], one) for one in needed.markers
        ]
        found = [at for at, name in enumerate(names) if name == name_of(needed.requirement)]
        return [(at, extras_of(needed.requirement), markers) for at in found]

    def edges(at: int, extra: str) -> Iterator[Edge]:
        extras = packages[at].get("extras", {})
        chosen = {name_of(line) for name in extras if name_of(name) == extra for line in extras[name]}
        for name, value in packages[at].get("dependencies", {}).items():
            for table in tables_of(value):
                if not table.get("optional") or name_of(name) in chosen:
                    yield from to(from_table(name, table, file), extra)

    if not (project := file.with_name("pyproject.toml")).is_file():
        raise InvalidArgument(f"{file} does not say which packages are for development: put {project.name} beside it")
    direct = list(pyproject(project, is_locked=True))
    for at, markers in _reached([edge for one in direct for edge in to(one)], edges):
        forks = [one for name, one in zip(names, packages, strict=True) if name == names[at]]
        yield at, [*markers, *(_fork_markers(packages[at], forks, direct) if forks[1:] else ())]


def _fork_markers(package: Any, forks: Sequence[Any], direct: Sequence[Listed]) -> Sequence[str]:
    """Where one of several locked releases applies: as the project says, or else on the Pythons
    that are too old for the newer ones."""
    from packaging.requirements import Requirement

    own = [one for one in direct if name_of(one.requirement) == name_of(package["name"])]
    fitting = [one for one in own if package["version"] in Requirement(one.requirement).specifier]
    if own[1:] and len(fitting) == 1:
        return fitting[0].markers
    return [
        f'python_full_version {">=" if one is package else "<"} "{oldest}"'
        for one in forks
        if numbers_of(one["version"]) >= numbers_of(package["version"])
        for oldest in re.findall(r">= *([\d.]*\d)", one["python-versions"])[:1] or ["3"]
    ]


def _reached(first: Iterable[Edge], edges: Callable[[int, str], Iterable[Edge]]) -> Iterator[tuple[int, Sequence[str]]]:
    """The packages that `first` leads to, once for each set of markers under which it does."""
    found: dict[tuple[int, str], list[set[str]]] = {}
    pending = list(first)
    for at, extras, markers in pending:  # grows during the loop
        if len(pending) > EDGES_MAX:
            raise ValueError("its markers have too many combinations")
        path = set(markers) - {"", _TRUTH[True]}
        for extra in ("", *extras):
            known = found.setdefault((at, extra), [])
            if not any(other <= path for other in known):
                known[:] = [*(other for other in known if not path < other), path]
                pending += [(to, its_extras, [*path, *more]) for to, its_extras, more in edges(at, extra)]
    return ((at, sorted(path)) for at, extra in sorted(found) if not extra for path in found[at, extra])


def _locked(package: Any, markers: Sequence[str], source: str | Path, hashes: Iterable[str | None]) -> Listed:
    pin = package["name"] + (f"=={package['version']}" if "version" in package else "")
    return Listed(pin, markers, [one for one in hashes if source and one and one.startswith("sha")], source)
