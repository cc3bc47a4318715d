"""Reads the lists of packages that users write: requirements files, pyproject.toml and others."""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text
from idunno.models.kinds.requirements import lines_of, name_of
from idunno.models.projects.known_packages import NAMES
from idunno.models.requirements import CONSTRAINT, NO_DEPS, split_hashes, wheel_of

INCLUDES: Final = {"-r": "", "--requirement": "", "-c": CONSTRAINT, "--constraint": CONSTRAINT}
"""The options that include a file, each with the prefix that its lines get."""
_PUBLIC: Final = ("pypi.org", "pypi.python.org", "files.pythonhosted.org", "download.pytorch.org")
_CONDA_BUILD: Final = re.compile(r"file:.*_\d{10,13}/work\b(?:.*/\w+-(\d[\w.]*)-.*\.whl)?")
"""Where `pip freeze` says that a package of conda came from, with its version if that shows."""
_INDEXES: Final = ("-i", "--index-url", "--extra-index-url", "-f", "--find-links")
_WITHOUT_EFFECT: Final = ("--trusted-host", "--prefer-binary", "--only-binary", "--no-binary", "--require-hashes")


@dataclass(frozen=True, slots=True)
class Listed:
    """A package in a list."""

    requirement: str
    """Its name, extras and versions, or one of INCLUDES. A path or URL may have no name."""
    markers: Sequence[str] = ()
    """All of them must hold."""
    hashes: Sequence[str] = ()
    source: str | Path = ""
    """Its URL, path or private index; "": a public index."""


def toml_in(file: Path) -> dict[str, Any]:
    return tomllib.loads(document_text(file.read_bytes()))


def private(url: str) -> str:
    """The URL, or "" if it belongs to a public index."""
    return "" if urlsplit(url).hostname in _PUBLIC else url


def extras_of(requirement: str) -> list[str]:
    return [name_of(one) for one in re.findall(r"[\w.-]+", requirement.partition("[")[2].partition("]")[0])]


def requirements_txt(file: Path) -> Iterator[Listed]:
    return pip_lines(lines_of(file.read_bytes()), file)


def pip_lines(lines: Sequence[str], file: Path) -> Iterator[Listed]:
    for line in lines:
        option, value = re.findall(r"^(--[\w-]+|-\w|)[\s=]*(.*)", line)[0]
        if option in INCLUDES:
            yield Listed(option, source=file.parent / value.strip("'\"").replace("\\", "/"))
        elif option in ("", "-e", "--editable", NO_DEPS):
            yield listed_in(value or option, file.parent)
        elif option in _INDEXES:
            _check_index(file, "" if value.strip("./") == "wheels" else value)
        elif option not in _WITHOUT_EFFECT:
            raise InvalidArgument(f"{file}: {option[:40]} is not supported, because workers use their own pip settings")


def listed_in(line: str, folder: Path) -> Listed:
    """From a line as pip reads it."""
    bare, hashes = split_hashes(line)
    requirement, _, marker = map(str.strip, bare.partition(";"))
    if len(bare) > 1000 or wheel_of(requirement) or not re.search(r"[@/\\]|^\.|\.whl$", requirement):
        return Listed(requirement, [marker], hashes)
    name, place, extras = re.findall(r"^(?:([\w.-]+(?:\[.*?\])?)\s*@\s*)?(.*?)(\[.*\])?$", requirement)[0]
    if name and (built := _CONDA_BUILD.match(place)):
        return Listed(f"{name}=={built[1]}" if built[1] else name, [marker])
    named = re.search(r"#egg=([\w.-]+)", place) or re.search(r"([\w.-]+?)(-\d[^/]*\.(whl|gz)|\.git\b[^/]*)$", place)
    place = re.sub(r"^file:(//)?", "", place)
    source = place if "://" in place else folder / place.partition("#")[0].replace("\\", "/")
    return Listed((name or (named[1] if named else "")) + extras, [marker], source=source)


def pyproject(file: Path, extras: Sequence[str] = (), *, is_locked: bool = False) -> Iterator[Listed]:
    """`is_locked`: a lock file says which index each package comes from."""
    content = toml_in(file)
    project, tools = content.get("project", {}), content.get("tool", {})
    poetry, uv = tools.get("poetry", {}), tools.get("uv", {})
    indexes = [*poetry.get("source", ()), *uv.get("index", ()), *tools.get("pdm", {}).get("source", ())]
    indexes += [{"url": url} for url in (uv.get("index-url", ""), *uv.get("extra-index-url", ()))]
    for index in () if is_locked else indexes:
        if not index.get("explicit") and index.get("priority") != "explicit":
            _check_index(file, index.get("url", ""))
    tables = poetry.get("dependencies", {}) | poetry.get("group", {}).get("main", {}).get("dependencies", {})
    sources = {name_of(name): tables_of(value) for name, value in (tables | uv.get("sources", {})).items()}
    optional = [
        one for extra in extras for one in project.get("optional-dependencies", poetry.get("extras", {})).get(extra, ())
    ]
    if "dependencies" in project:
        for one in (listed_in(line, file.parent) for line in (*project["dependencies"], *optional)):
            places = (source_of(table, file, indexes) for table in sources.get(name_of(one.requirement), ()))
            yield replace(one, source=next(filter(None, places), one.source))
        yield from (listed_in(CONSTRAINT + line, file.parent) for line in uv.get("constraint-dependencies", ()))
        return
    for name, value in tables.items():
        for table in tables_of(value):
            if name != "python" and (not table.get("optional") or name in optional):
                yield from_table(name, table, file, indexes)
    dynamic = tools.get("setuptools", {}).get("dynamic", {}).get("dependencies", {}).get("file", ())
    for name in [dynamic] if isinstance(dynamic, str) else dynamic:
        yield Listed("-r", source=file.parent / name)


def pipfile(file: Path) -> Iterator[Listed]:
    content = toml_in(file)
    for index in content.get("source", [])[:1]:  # the others serve only the packages that name them
        _check_index(file, index["url"])
    for name, value in content.get("packages", {}).items():
        yield from_table(name, tables_of(value)[0], file, content.get("source", ()))


def setup_py(file: Path) -> Iterator[Listed]:
    """Its `install_requires`, if that is a list of strings, or the name of one."""
    tree = ast.parse(file.read_bytes())
    values = {ast.unparse(one.targets[0]): one.value for one in tree.body if isinstance(one, ast.Assign)}
    for node in ast.walk(tree):
        if isinstance(node, ast.keyword) and node.arg == "install_requires":
            items = getattr(values.get(ast.unparse(node.value), node.value), "elts", ())
            yield from (listed_in(str(one.value), file.parent) for one in items if isinstance(one, ast.Constant))


def conda_environment(file: Path) -> Iterator[Listed]:
    """Its part for pip, and the well-known packages: another name may be a stranger's on PyPI."""
    pip_indent = None
    for indent, item in re.findall(r"(?m)^( *)- +(.*?)(?:\s+#.*|\s*)$", document_text(file.read_bytes())):
        item = item[1:-1] if item.startswith(("'", '"')) else item
        if pip_indent is not None and len(indent) > pip_indent:
            yield from pip_lines([item], file)
            continue
        pip_indent = len(indent) if item == "pip:" else None
        name, version, other = re.findall(r"^(?:.*::)?([\w.-]*)\s*(?:=*(\d+(?:\.\d+)*).*|(.*))", item)[0]
        if name_of(name) in NAMES:
            yield Listed(f"{name}=={version}{'.*' * (version.count('.') < 2)}" if version else name + other)


def tables_of(value: Any) -> list[dict[str, Any]]:
    """A dependency in TOML is a version, a table, or a table for each platform."""
    return [{"version": value}] if isinstance(value, str) else value if isinstance(value, list) else [value]


def from_table(name: str, table: Mapping[str, Any], file: Path, indexes: Sequence[Mapping[str, str]] = ()) -> Listed:
    """From a dependency of Poetry or Pipenv."""
    extras = f"[{','.join(table['extras'])}]" if table.get("extras") else ""
    pythons = (
        " and ".join(
            f'python_{"full_" * (version.count(".") > 1)}version {sign} "{version}"' for sign, version in _bounds(one)
        )
        for one in re.split(r"\|+", table.get("python", ""))
    )
    markers = [table.get("markers", ""), " or ".join(pythons)]
    markers += [f'sys_platform == "{table["platform"]}"'] if "platform" in table else []
    markers += [f"{key} {table[key]}" for key in ("sys_platform", "platform_system", "os_name") if key in table]
    versions = _bounds(table.get("version", "").rpartition("|")[2])  # pip has no "or"
    return Listed(name + extras + ",".join(map("".join, versions)), markers, source=source_of(table, file, indexes))


def source_of(table: Mapping[str, Any], file: Path, indexes: Sequence[Mapping[str, str]] = ()) -> str | Path:
    """Where a table of uv, Poetry or Pipenv takes its package from, as in Listed."""
    for key in ("git", "hg", "svn", "bzr", "url", "file", "path", "directory", "virtual", "editable"):
        if isinstance(place := table.get(key), str):
            return place if "://" in place or key == "git" else file.parent / place
    if index := table.get("index") or table.get("source"):
        urls = {"pypi": ""} | {one.get("name", "").lower(): one.get("url", "") for one in indexes}
        return private(urls.get(index.lower(), index))
    return "its workspace" if table.get("workspace") else private(table.get("registry", ""))


def _bounds(constraint: str) -> Iterator[tuple[str, str]]:
    """A constraint of Poetry, as operators and versions of pip."""
    for sign, version in re.findall(r"([\^~<>=!]*)\s*v?(\d[\w.*+!-]*)", constraint):
        if sign not in ("^", "~"):
            yield "==" if sign in ("", "=") else sign, version
            continue
        numbers = [int(one) for one in re.findall(r"(?:^|\.)(\d+)", version)]
        kept = 1 if sign == "~" else next((at for at, number in enumerate(numbers) if number), len(numbers))
        *same, last = numbers[: kept + 1]
        yield from ((">=", version.removesuffix(".*")), ("<", ".".join(map(str, [*same, last + 1]))))


def _check_index(file: Path, url: str) -> None:
    if private(url):
        raise InvalidArgument(
            f"{file} names an index of its own, but workers use theirs, where a name may be another package: pass a "
            "lock file to --requirements, or remove that index and bring its packages with `pip wheel -w wheels NAME`"
        )
