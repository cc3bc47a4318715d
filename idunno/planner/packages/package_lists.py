"""Reads the lists of packages that users write: requirements files, pyproject.toml and others."""

from __future__ import annotations

import ast
import configparser
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from idunno.base.text import document_text
from idunno.models.findings import Gain, Refusal
from idunno.models.requirements import CONSTRAINT, NO_DEPS, split_hashes, wheel_of
from idunno.models.requirements.indexes import private
from idunno.models.requirements.lines import lines_of, name_of
from idunno.planner.packages.known_packages import NAMES
from idunno.planner.packages.selection import MAIN, Listed, PackageList, Selection

INCLUDES: Final = {"-r": "", "--requirement": "", "-c": CONSTRAINT, "--constraint": CONSTRAINT}
"""The options that include a file, each with the prefix that its lines get."""
INDEX: Final = "--index-url"
"""Stands for every way to name an index, or a folder of wheels."""
PRE: Final = "--pre"
NO_INDEX: Final = "--no-index"
SETTINGS: Final = ("pyproject.toml", "uv.toml", "Pipfile", "pip.conf", "pip.ini")
"""The files that may name indexes, whichever file lists the packages."""
_CONDA_BUILD: Final = re.compile(r"file:.*_\d{10,13}/work\b(?:.*/\w+-(\d[\w.]*)-.*\.whl)?")
"""Where `pip freeze` says that a package of conda came from, with its version if that shows."""
_INDEXES: Final = ("-i", INDEX, "--extra-index-url")
_INDEX_OPTION: Final = re.compile(r"\s(-[if]|--((extra-)?index-url|find-links|trusted-host|no-index|pre)\b)")
_PIPFILE_SETTINGS: Final = ("source", "requires", "scripts", "pipenv")
_WITHOUT_EFFECT: Final = ("--trusted-host", "--prefer-binary", "--only-binary", "--no-binary", "--require-hashes")


def toml_in(file: Path) -> dict[str, Any]:
    return tomllib.loads(document_text(file.read_bytes()))


def by_name(table: Mapping[str, Any]) -> dict[str, Any]:
    return {name_of(name): value for name, value in table.items()}


def strings_in(value: str | Sequence[str]) -> list[str]:
    """setuptools takes a list, or the lines of one string."""
    return lines_of(value.encode()) if isinstance(value, str) else list(value)


def extras_of(requirement: str) -> list[str]:
    return [name_of(one) for one in re.findall(r"[\w.-]+", requirement.partition("[")[2].partition("]")[0])]


def requirements_txt(file: Path) -> PackageList:
    return PackageList(lambda _: pip_lines(lines_of(file.read_bytes()), file))


def pip_lines(lines: Sequence[str], file: Path) -> Iterator[Listed]:
    for line in one_option_each(lines):
        option, value = re.findall(r"^(--[\w-]+|-\w|)[\s=]*(.*)", line)[0]
        if option in INCLUDES:
            yield Listed(option, source=file.parent / value.strip("'\"").replace("\\", "/"))
        elif option in ("", "-e", "--editable", NO_DEPS):
            yield listed_in(value or option, file.parent)
        elif option in _INDEXES:
            yield Listed(INDEX, source=_first_word(value))
        elif option in ("-f", "--find-links"):
            yield links_at(_first_word(value), file)
        elif option in (PRE, NO_INDEX):
            yield Listed(option)
        elif option not in _WITHOUT_EFFECT:
            raise Refusal.outside_container(
                Gain.ANY_PACKAGES, f"{file}: {option[:40]} is not supported, because workers use their own pip settings"
            )


def one_option_each(lines: Sequence[str]) -> Iterator[str]:
    for line in lines:
        has_options = line.startswith("-") and not line.startswith(("-e", "--editable"))
        yield from re.split(r"\s+(?=--?[a-z])", line) if has_options else [line]


def _first_word(value: str) -> str:
    return "".join(re.findall(r"""^(?:"(.*?)"|'(.*?)'|(\S*))""", value)[0])


def links_at(place: str, file: Path) -> Listed:
    """The entry for a page or folder of wheels."""
    place = re.sub(r"^file:(//)?", "", place)
    return Listed(INDEX, source=place if "://" in place else file.parent / place.replace("\\", "/"))


def listed_in(line: str, folder: Path) -> Listed:
    """From a line as pip reads it."""
    bare, hashes = split_hashes(line)
    if option := _INDEX_OPTION.search(bare):
        return replace(listed_in(bare[: option.start()], folder), hashes=hashes, has_index_option=True)
    requirement, _, marker = map(str.strip, bare.partition(";"))
    is_stored_form = wheel_of(requirement) and not (marker or hashes)
    if len(bare) > 1000 or is_stored_form or not re.search(r"[@/\\]|^\.|\.whl$", requirement):
        return Listed(requirement, [marker], hashes)
    name, place, extras = re.findall(r"^(?:([\w.-]+(?:\[.*?\])?)\s*@\s*)?(.*?)(\[.*\])?$", requirement)[0]
    if name and (built := _CONDA_BUILD.match(place)):
        return Listed(f"{name}=={built[1]}" if built[1] else name, [marker])
    named = re.search(r"#egg=([\w.-]+)", place) or re.search(r"([\w.-]+?)(-\d[^/]*\.(whl|gz)|\.git\b[^/]*)$", place)
    place = re.sub(r"^file:(//)?(/\$\{PROJECT_ROOT\}/)?|^\{root:uri\}/", "", place)  # as PDM, uv and Hatch write it
    source = place if "://" in place else folder / place.partition("#")[0].replace("\\", "/")
    return Listed(
        (name or (named[1] if named else "")) + extras, [marker], hashes if place.endswith(".whl") else (), source
    )


def pyproject(file: Path) -> PackageList:
    content = toml_in(file)
    tools = content.get("tool", {})
    poetry_groups = by_name(tools.get("poetry", {}).get("group", {}))
    groups = sorted({*_standard_groups(content), *poetry_tables(content).keys() - {MAIN}})
    defaults = tools.get("uv", {}).get("default-groups", ())
    if defaults == "all":
        defaults = groups
    elif "poetry" in tools or file.with_name("poetry.lock").is_file():
        defaults = [name for name in groups if not poetry_groups.get(name, {}).get("optional")]
    extras = [*_extras(content), *by_name(_dynamic(content, "optional-dependencies"))]
    read = partial(_pyproject_packages, content, file)
    return PackageList(read, groups, extras, list(map(name_of, defaults)))


def poetry_tables(content: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """The dependencies of each of Poetry's groups in a pyproject.toml."""
    poetry = content.get("tool", {}).get("poetry", {})
    groups = {name: group.get("dependencies", {}) for name, group in by_name(poetry.get("group", {})).items()}
    groups[MAIN] = poetry.get("dependencies", {}) | groups.get(MAIN, {})
    if "dev-dependencies" in poetry:
        groups["dev"] = poetry["dev-dependencies"] | groups.get("dev", {})
    return groups


def _standard_groups(content: Mapping[str, Any]) -> dict[str, Any]:
    return by_name(content.get("dependency-groups", {}))


def _extras(content: Mapping[str, Any]) -> dict[str, Any]:
    of_poetry = content.get("tool", {}).get("poetry", {}).get("extras", {})
    return by_name(content.get("project", {}).get("optional-dependencies", of_poetry))


def _pyproject_packages(content: Mapping[str, Any], file: Path, selection: Selection) -> Iterator[Listed]:
    tools = content.get("tool", {})
    uv, tables = tools.get("uv", {}), poetry_tables(content)
    indexes = _indexes_of(tools)
    for index in indexes:
        yield from _index(index, is_explicit=index.get("explicit") or index.get("priority") == "explicit")
    yield from (links_at(place, file) for place in uv.get("find-links", ()))

    sources = by_name(tables[MAIN] | uv.get("sources", {}))
    for line in _standard_lines(content, selection):
        one = listed_in(line, file.parent)
        places = (source_of(table, file, indexes) for table in tables_of(sources.get(name_of(one.requirement), [])))
        yield replace(one, source=next(filter(None, places), one.source))
    yield from (listed_in(CONSTRAINT + line, file.parent) for line in uv.get("constraint-dependencies", ()))

    if "dependencies" in content.get("project", {}):
        del tables[MAIN]  # then it only names their sources
    optional = {name_of(line) for extra in selection.extras for line in _extras(content).get(extra, ())}
    for group in (MAIN, *selection.groups):
        for name, value in tables.get(group, {}).items():
            for table in tables_of(value):
                if name != "python" and (not table.get("optional") or name_of(name) in optional):
                    yield from_table(name, table, file, indexes)
    dynamic_extras = by_name(_dynamic(content, "optional-dependencies"))
    for table in (_dynamic(content, "dependencies"), *(dynamic_extras.get(extra, {}) for extra in selection.extras)):
        yield from (Listed("-r", source=file.parent / name) for name in strings_in(table.get("file", ())))


def _dynamic(content: Mapping[str, Any], field: str) -> dict[str, Any]:
    """Where setuptools reads a field of the project from."""
    return dict(content.get("tool", {}).get("setuptools", {}).get("dynamic", {}).get(field, {}))


def _indexes_of(tools: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    uv = tools.get("uv", {})
    tables = [*tools.get("poetry", {}).get("source", ()), *uv.get("index", ()), *tools.get("pdm", {}).get("source", ())]
    return [*tables, *({"url": url} for url in (uv.get("index-url", ""), *uv.get("extra-index-url", ())))]


def indexes_in(file: Path) -> list[str]:
    """The URLs in one of SETTINGS."""
    if file.name.startswith("pip."):
        sections = setup_sections(file).values()
        values = (value for one in sections for key, value in one.items() if re.search("index.url|find.links", key))
        return [url for value in values for url in value.split() if "://" in url]
    content = toml_in(file)
    tools = {"uv": content} if file.name == "uv.toml" else content.get("tool", {})
    tables = [*content.get("source", ()), *_indexes_of(tools), *_indexes_of({"uv": tools.get("uv", {}).get("pip", {})})]
    return [table["url"] for table in tables if table.get("url")]


def _standard_lines(content: Mapping[str, Any], selection: Selection) -> Iterator[str]:
    """The selected requirements of PEP 621 and 735. Groups and extras may include others."""
    project = content.get("project", {})
    groups, extras = _standard_groups(content), by_name(project.get("optional-dependencies", {}))
    pending = list(project.get("dependencies", ()))
    pending += [line for extra in selection.extras for line in extras.pop(extra, ())]
    pending += [{"include-group": group} for group in selection.groups]
    for item in pending:  # grows during the loop
        if isinstance(item, dict):
            pending += groups.pop(name_of(item["include-group"]), ())
        elif name_of(item) == name_of(project.get("name", "")) and extras.keys() & extras_of(item):
            pending += [line for extra in extras_of(item) for line in extras.pop(extra, ())]
        elif item in project.get("dependencies", ()) or name_of(item) != name_of(project.get("name", "")):
            yield item


def _index(index: Mapping[str, Any], *, is_explicit: bool) -> Iterator[Listed]:
    """An explicit index serves only the packages that name it. A private one is their source."""
    if (url := index.get("url")) and not (is_explicit and private(url)):
        yield Listed(INDEX, source=url)


def pipfile(file: Path) -> PackageList:
    content = toml_in(file)
    indexes, groups = content.get("source", ()), pipenv_groups(content)

    def read(selection: Selection) -> Iterator[Listed]:
        for at, index in enumerate(indexes):
            yield from _index(index, is_explicit=at > 0)
        if content.get("pipenv", {}).get("allow_prereleases"):
            yield Listed(PRE)
        for group in (MAIN, *selection.groups):
            for name, value in groups.get(group, {}).items():
                yield from_table(name, tables_of(value)[0], file, indexes)

    return PackageList(read, sorted(groups.keys() - {MAIN}))


def pipenv_groups(content: Mapping[str, Any]) -> dict[str, Any]:
    """The categories of a Pipfile or its lock, which have different names for the usual two."""
    usual = {"packages": MAIN, "default": MAIN, "dev-packages": "dev", "develop": "dev"}
    names = (name for name in content if name not in (*_PIPFILE_SETTINGS, "_meta"))
    return {usual.get(name, name_of(name)): content[name] for name in names}


def setup_py(file: Path) -> PackageList:
    arguments = setup_arguments(file)
    return _setuptools_list(file, arguments.get("install_requires", ()), arguments.get("extras_require", {}))


def setup_arguments(file: Path) -> dict[str, Any]:
    """The arguments of `setup` that are literals, or the names of literals."""
    tree = ast.parse(file.read_bytes())
    values = {ast.unparse(one.targets[0]): one.value for one in tree.body if isinstance(one, ast.Assign)}

    def literal(node: ast.expr) -> Any:
        node = values.get(ast.unparse(node), node)
        if isinstance(node, ast.List | ast.Tuple | ast.Set):
            return [one.value for one in node.elts if isinstance(one, ast.Constant)]
        if isinstance(node, ast.Dict):
            pairs = zip(node.keys, node.values, strict=True)
            return {key.value: literal(value) or () for key, value in pairs if isinstance(key, ast.Constant)}
        return node.value if isinstance(node, ast.Constant) else None

    found: dict[str, Any] = {}
    for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
        if ast.unparse(call.func).endswith("setup") or any(one.arg == "install_requires" for one in call.keywords):
            found |= {one.arg: value for one in call.keywords if one.arg and (value := literal(one.value))}
    return found


def setup_cfg(file: Path) -> PackageList:
    def lines(value: str) -> list[str]:
        if value.startswith("file:"):
            return [f"-r {name.strip()}" for name in value.removeprefix("file:").split(",")]
        return strings_in(value if "\n" in value else value.replace(";", "\n"))  # as setuptools splits it

    sections = setup_sections(file)
    extras = {name: lines(value) for name, value in sections.get("options.extras_require", {}).items()}
    return _setuptools_list(file, lines(sections.get("options", {}).get("install_requires", "")), extras)


def setup_sections(file: Path) -> dict[str, dict[str, str]]:
    parser = configparser.RawConfigParser(strict=False)
    parser.read_string(document_text(file.read_bytes()))
    return {name: dict(parser[name]) for name in parser.sections()}


def _setuptools_list(file: Path, required: str | Sequence[str], optional: Mapping[str, Any]) -> PackageList:
    extras = by_name(optional)

    def read(selection: Selection) -> Iterator[Listed]:
        for lines in (required, *(extras.get(name, ()) for name in selection.extras)):
            yield from pip_lines(strings_in(lines), file)

    return PackageList(read, extras=list(filter(None, extras)))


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


def _python_marker(constraint: str) -> str:
    conditions = []
    for sign, version in _bounds(constraint):
        variable = "python_full_version" if version.count(".") > 1 else "python_version"
        conditions.append(f'{variable} {sign} "{version}"')
    return " and ".join(conditions)


def from_table(name: str, table: Mapping[str, Any], file: Path, indexes: Sequence[Mapping[str, str]] = ()) -> Listed:
    """From a dependency of Poetry or Pipenv."""
    extras = f"[{','.join(table['extras'])}]" if table.get("extras") else ""
    pythons = map(_python_marker, re.split(r"\|+", table.get("python", "")))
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


def python_specifiers(constraint: str) -> tuple[str, ...]:
    """The alternatives in Poetry's or Pipenv's constraint on Python, where 3.11 means 3.11.*."""
    parts = (re.sub(r"^\d+(\.\d+)?$", r"\g<0>.*", part.strip()) for part in re.split(r"\|+", constraint))
    return tuple(filter(None, (",".join(map("".join, _bounds(part))) for part in parts)))
