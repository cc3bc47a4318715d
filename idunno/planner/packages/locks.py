# Reads lock files.
#
# Rule 1: only groups and extras are decided here. Other markers, and the Python that a lock is for,
#         are passed on: the workers' platform is not known here.
from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urljoin

from idunno.base.errors import InvalidArgument
from idunno.models.kinds.releases import numbers_of
from idunno.models.requirements.indexes import private
from idunno.models.requirements.install_options import Lock
from idunno.models.requirements.lines import name_of
from idunno.planner.packages.package_lists import (
    INDEX,
    by_name,
    extras_of,
    from_table,
    links_at,
    pipenv_groups,
    poetry_tables,
    pyproject,
    python_specifiers,
    source_of,
    tables_of,
    toml_in,
)
from idunno.planner.packages.selection import FALSE, MAIN, Listed, PackageList, Selection

type Edge = tuple[int, Sequence[str], Sequence[str]]
"""A dependency: the position of a package in its file, its extras, and markers."""
EDGES_MAX: Final = 100_000
"""Markers can multiply the paths to a package. A lock of 500 packages has a few thousand."""
_ALGORITHMS: Final = ("sha1:", "sha224:", "sha256:", "sha384:", "sha512:")
_OTHER_SYSTEM: Final = re.compile(r"-(win|macosx|ios|android)[^-]*\.whl$")


def uv_lock(file: Path, app: Path) -> PackageList:
    """`app`: the folder of the code, which selects the member of a workspace."""
    content = toml_in(file)
    _check_format(file, content.get("version", 1), newest=1)
    packages = content.get("package", [])
    sources = [source_of(one["source"], file) for one in packages]
    members = {one.resolve(): at for at, one in enumerate(sources) if isinstance(one, Path)}
    own = [one for one in (app.resolve(), *app.resolve().parents, file.parent.resolve()) if one in members]
    roots = [members[one] for one in own[:1] or members]
    names = [packages[at]["name"] for at in roots]
    project = _project_in(own[0] if own and own[0].is_relative_to(file.parent.resolve()) else file.parent)
    conflicts = [
        [
            f"--{key} {one[key]}"
            for one in conflict
            for key in ("extra", "group")
            if key in one and one["package"] in names
        ]
        for conflict in content.get("conflicts", ())
    ]
    manifest = content.get("manifest", {})
    loose_groups = manifest.get("dependency-groups", {})  # of a pyproject.toml without [project]
    groups = {name for at in roots for name in _uv_names(packages[at], "dev-dependencies", "requires-dev")}
    owners = [manifest, *(packages[at] for at in roots)]
    recorded = [name for one in owners for name in one.get("default-groups", ())]  # by recent releases
    return PackageList(
        partial(_uv_packages, packages, roots, loose_groups, file),
        sorted(groups.union(loose_groups)),
        sorted({name for at in roots for name in _uv_names(packages[at], "optional-dependencies", "provides-extras")}),
        project.default_groups if project else recorded,
        conflicts,
        Lock(file.name, _required_python(content), tuple(map(str, content.get("supported-markers", ())))),
    )


def _uv_names(package: Any, table: str, metadata: str) -> list[str]:
    """Empty groups and extras are only in the metadata."""
    return [*package.get(table, ()), *package.get("metadata", {}).get(metadata, ())]


def _uv_packages(
    packages: Sequence[Any], roots: Sequence[int], loose_groups: Mapping[str, Any], file: Path, selection: Selection
) -> Iterator[Listed]:
    positions: dict[str, list[int]] = {}
    for at, one in enumerate(packages):
        positions.setdefault(one["name"], []).append(at)
    active = Selection(extras=tuple(name for at in roots for name in _uv_conflict_names(packages[at], selection)))

    def edge(needed: Any) -> Edge:
        keys = needed.keys() & {"version", "source"}
        found = [at for at in positions[needed["name"]] if all(packages[at].get(key) == needed[key] for key in keys)]
        return found[0], needed.get("extra", ()), [active.decide(needed.get("marker", ""))]

    def edges(at: int, extra: str) -> Iterator[Edge]:
        optional = packages[at].get("optional-dependencies", {})
        return map(edge, optional.get(extra, ()) if extra else packages[at].get("dependencies", ()))

    def loose_edges(needed: Any) -> Iterator[Edge]:
        """Such a group names no release. Of several, each says where it applies."""
        for at in positions.get(needed["name"], ()):
            fork = " or ".join(f"({marker})" for marker in packages[at].get("resolution-markers", ()))
            yield at, needed.get("extras", ()), [needed.get("marker", ""), active.decide(fork)]

    first: list[Edge] = [(at, selection.extras, ()) for at in roots]
    for group in selection.groups:
        first += (one for needed in loose_groups.get(group, ()) for one in loose_edges(needed))
        for at in roots:
            first += map(edge, packages[at].get("dev-dependencies", {}).get(group, ()))
    for at, markers in _reached(first, edges):
        one = packages[at]
        if registry := one["source"].get("registry"):
            yield links_at(registry, file)
        files = [(_file_name(wheel), wheel.get("hash", "")) for wheel in one.get("wheels", ())]
        locked = _locked(one, markers, source_of(one["source"], file), files)
        yield replace(locked, is_virtual="virtual" in one["source"])


def _uv_conflict_names(package: Any, selection: Selection) -> Iterator[str]:
    """How uv's markers call what is selected of a package."""
    name = f"{len(package['name'])}-{package['name']}"
    yield f"project-{name}"
    yield from (f"extra-{name}-{extra}" for extra in selection.extras)
    yield from (f"group-{name}-{group}" for group in selection.groups)


def pylock(file: Path) -> PackageList:
    content = toml_in(file)
    _check_format(file, content.get("lock-version", 1), newest=1)
    defaults = list(map(name_of, content.get("default-groups", ())))
    groups = list(map(name_of, content.get("dependency-groups", ())))
    # A default group that users cannot name stands for the main dependencies.
    main = [name for name in defaults if name == "default" or name not in (*groups, "dev")]

    def read(selection: Selection) -> Iterator[Listed]:
        selection = replace(selection, groups=(*selection.groups, *main))
        for one in content["packages"]:
            if (marker := selection.decide(one.get("marker", ""))) != FALSE:
                yield from _pylock_package(one, marker, file)

    lock = Lock(file.name, _required_python(content), tuple(map(str, content.get("environments", ()))), is_strict=True)
    return PackageList(read, groups, list(map(name_of, content.get("extras", ()))), defaults, lock=lock)


def _pylock_package(package: Any, marker: str, file: Path) -> Iterator[Listed]:
    wheels = package.get("wheels", [])
    if direct := package.get("vcs") or package.get("directory") or package.get("archive"):
        source = source_of(direct, file)
        wheels = [direct] if _file_name(direct).endswith(".whl") else []
    else:
        first = wheels[0] if wheels else package.get("sdist", {})
        url = first.get("url", "")
        folder = posixpath.dirname(first.get("path") or unquote(url)) or "."
        index = package.get("index") or (urljoin(url, "/") if url.startswith("http") else folder)
        source = private(index)
        yield links_at(index, file)
    files = [(_file_name(wheel), ":".join(pair)) for wheel in wheels for pair in wheel["hashes"].items()]
    if wheels and not any(digest.startswith(_ALGORITHMS) for _, digest in files):
        raise ValueError(f"{package['name']} has no SHA hash")
    yield replace(_locked(package, [marker], source, files), python=str(package.get("requires-python", "")))


def pipfile_lock(file: Path) -> PackageList:
    content = json.loads(file.read_bytes())
    indexes, groups = content["_meta"].get("sources", ()), pipenv_groups(content)
    unnamed = next(filter(None, (private(one["url"]) for one in indexes)), "")  # only direct packages name theirs

    def read(selection: Selection) -> Iterator[Listed]:
        yield from (Listed(INDEX, source=one["url"]) for one in indexes)
        tables = {name: table for group in (*selection.groups, MAIN) for name, table in groups[group].items()}
        for name, table in tables.items():
            one = from_table(name, table | {"extras": ()}, file, indexes)  # their packages are locked too
            source = one.source or ("" if "index" in table else unnamed)
            has_hashes = "version" in table or str(source).endswith(".whl")
            hashes = [digest for digest in table.get("hashes", ()) if digest.startswith(_ALGORITHMS)]
            yield replace(one, source=source, hashes=hashes if has_hashes else ())

    requires = content["_meta"].get("requires", {})
    pythons = python_specifiers(requires.get("python_version") or requires.get("python_full_version", ""))
    lock = Lock(file.name, pythons, has_setuptools=True, is_for_one_system=True)
    return PackageList(read, sorted(groups.keys() - {MAIN}), lock=lock)


def poetry_lock(file: Path) -> PackageList:
    content, project = toml_in(file), _project_in(file.parent)
    packages, metadata = content.get("package", []), content.get("metadata", {})
    _check_format(file, metadata.get("lock-version", 1), newest=2)

    def read(selection: Selection) -> Iterator[Listed]:
        direct = list(project.packages(selection)) if project else []
        if all("groups" in one for one in packages):
            found = list(_poetry_by_groups(packages, selection))
        elif project is not None:
            found = list(_poetry_by_graph(packages, file, direct))
        else:
            raise InvalidArgument(
                f"{file} does not say which packages are for development: put pyproject.toml beside it"
            )
        possible = [(packages[at], markers) for at, markers in found if FALSE not in markers]
        chosen = list(_one_build_each(possible, file, selection))
        kept = [one for one, _ in chosen]
        unneeded = _only_needed_by([packages[at] for at, _ in found if packages[at] not in kept], kept, direct)
        for one, markers in chosen:
            if project and name_of(one["name"]) in unneeded:
                continue
            origin = one.get("source", {})
            is_indexed = origin.get("type", "legacy") == "legacy"
            if is_indexed:
                yield Listed(INDEX, source=origin.get("url", ""))
            source = source_of({"registry" if is_indexed else origin["type"]: origin.get("url", "")}, file)
            files = one.get("files") or by_name(metadata.get("files", {})).get(name_of(one["name"]), ())
            yield _locked(one, markers, source, [(each.get("file", ""), each["hash"]) for each in files])

    groups = {name_of(name) for one in packages for name in one.get("groups", ())}
    return PackageList(
        read,
        sorted(groups.union(project.groups if project else ()) - {MAIN}),
        list(by_name(content.get("extras", {}))),
        project.default_groups if project else (),
        lock=Lock(file.name, python_specifiers(metadata.get("python-versions", "")), has_setuptools=True),
    )


def _poetry_by_groups(packages: Sequence[Any], selection: Selection) -> Iterator[tuple[int, Sequence[str]]]:
    for at, one in enumerate(packages):
        markers = one.get("markers", "")
        for group in one["groups"]:
            if name_of(group) in (MAIN, *selection.groups):
                marker = selection.decide(markers if isinstance(markers, str) else markers.get(group, ""))
                if marker != FALSE:
                    yield at, [marker]


def _one_build_each(
    found: Sequence[tuple[Any, Sequence[str]]], file: Path, selection: Selection
) -> Iterator[tuple[Any, Sequence[str]]]:
    """Poetry may lock the builds of several indexes under one marker. Then the index that
    pyproject.toml names for the selection decides, or else the CPU build is taken."""
    project = file.with_name("pyproject.toml")
    groups = poetry_tables(toml_in(project) if project.is_file() else {})

    def rank(package: Any) -> tuple[bool, bool, bool]:
        values = (
            by_name(groups.get(group, {})).get(name_of(package["name"]), []) for group in (MAIN, *selection.groups)
        )
        tables = [
            one for value in values for one in tables_of(value) if selection.decide(one.get("markers", "")) != FALSE
        ]
        index = package.get("source", {}).get("reference", "pypi").lower()
        is_named = any(table.get("source", "pypi").lower() == index for table in tables)
        return is_named, package["version"].endswith("+cpu"), "+" not in package["version"]

    rivals: dict[tuple[str, ...], list[Any]] = {}
    for package, markers in found:
        rivals.setdefault((package["name"], *markers), []).append(package)
    for (_, *markers), builds in rivals.items():
        best = max(map(rank, builds))
        yield from ((package, markers) for package in builds if rank(package) == best)


def _only_needed_by(dropped: Sequence[Any], kept: Sequence[Any], direct: Sequence[Listed]) -> set[str]:
    """The packages that go with the builds that are not chosen, such as CUDA's libraries."""
    needs: dict[str, set[str]] = {}
    for one in kept:
        needs.setdefault(name_of(one["name"]), set()).update(map(name_of, one.get("dependencies", ())))

    def with_dependencies(names: set[str]) -> set[str]:
        while more := {needed for name in names for needed in needs.get(name, ())} - names:
            names = names | more
        return names

    doubtful = with_dependencies({name_of(name) for one in dropped for name in one.get("dependencies", ())})
    certain = (needs.keys() - doubtful) | {name_of(one.requirement) for one in direct}
    return doubtful - with_dependencies(certain)


def _poetry_by_graph(
    packages: Sequence[Any], file: Path, direct: Sequence[Listed]
) -> Iterator[tuple[int, Sequence[str]]]:
    """Before Poetry 2, only the graph tells the groups and markers."""
    names = [name_of(one["name"]) for one in packages]

    def to(needed: Listed, extra: str = "") -> list[Edge]:
        markers = [Selection(extras=(extra,)).decide(one) for one in needed.markers]
        found = [at for at, name in enumerate(names) if name == name_of(needed.requirement)]
        return [(at, extras_of(needed.requirement), markers) for at in found]

    def edges(at: int, extra: str) -> Iterator[Edge]:
        extras = packages[at].get("extras", {})
        chosen = {name_of(line) for name in extras if name_of(name) == extra for line in extras[name]}
        for name, value in packages[at].get("dependencies", {}).items():
            for table in tables_of(value):
                if not table.get("optional") or name_of(name) in chosen:
                    yield from to(from_table(name, table, file), extra)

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
    is_decided = any(not one.markers for one in own)
    if is_decided and not fitting:  # it is for another group or extra
        return [FALSE]
    if is_decided:
        forks = [one for one in forks if any(one["version"] in Requirement(its.requirement).specifier for its in own)]
    release = package["version"].partition("+")[0]
    forks = [one for one in forks if one is package or one["version"].partition("+")[0] != release]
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
        if FALSE in markers:
            continue
        path = set(markers) - {""}
        for extra in ("", *extras):
            known = found.setdefault((at, extra), [])
            if not any(other <= path for other in known):
                known[:] = [*(other for other in known if not path < other), path]
                pending += [(to, its_extras, [*path, *more]) for to, its_extras, more in edges(at, extra)]
    return ((at, sorted(path)) for at, extra in sorted(found) if not extra for path in found[at, extra])


def _locked(package: Any, markers: Sequence[str], source: str | Path, files: Sequence[tuple[str, str]]) -> Listed:
    """`files`: names and hashes. Those that no worker can install would triple the stored file."""
    pin = package["name"] + (f"=={package['version']}" if "version" in package else "")
    wheels = [(name, digest) for name, digest in files if not name.endswith((".tar.gz", ".tar.bz2", ".zip"))]
    wheels = [(name, digest) for name, digest in wheels if not _OTHER_SYSTEM.search(name)] or wheels
    hashes = [digest for _, digest in wheels if digest.startswith(_ALGORITHMS)]
    return Listed(pin, markers, hashes, source, [name for name, _ in wheels])


def _file_name(table: Mapping[str, str]) -> str:
    place = next((table[key] for key in ("name", "filename", "path", "url") if key in table), "")
    return posixpath.basename(unquote(place))


def _project_in(folder: Path) -> PackageList | None:
    return pyproject(file) if (file := folder / "pyproject.toml").is_file() else None


def _required_python(content: Mapping[str, Any]) -> tuple[str, ...]:
    return (str(content["requires-python"]),) if "requires-python" in content else ()


def _check_format(file: Path, version: object, *, newest: int) -> None:
    if not 1 <= int(str(version).partition(".")[0]) <= newest:
        raise InvalidArgument(
            f"{file} has the format version {str(version)[:20]!r}, but idunno reads up to {newest}.x: export it as a "
            "requirements.txt"
        )
