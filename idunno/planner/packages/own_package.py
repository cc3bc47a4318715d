# The metadata of a project's own package, as `importlib.metadata` finds it after an installation.
#
# Rule 1: nothing is built or run, so only literal values are known.
from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from idunno.base.text import document_text
from idunno.models.kinds.files import made_file
from idunno.models.kinds.interface import ModelFile
from idunno.models.requirements.lines import name_of
from idunno.planner.packages.package_lists import setup_arguments, setup_sections, strings_in, toml_in

PROJECT_FILES: Final = ("pyproject.toml", "setup.py", "setup.cfg")
UNKNOWN_VERSION: Final = "0+unknown"


@dataclass(frozen=True, slots=True)
class OwnPackage:
    """A package whose source is in the project."""

    name: str
    version: str
    summary: str
    requires: Sequence[str]
    entry_points: Mapping[str, Sequence[str]]
    is_packaged: bool
    """Whether it says how it is built. Many a pyproject.toml only lists dependencies."""

    def files(self) -> list[ModelFile]:
        """For the top of the model's folder, which is on sys.path."""
        folder = f"{_module(self.name)}-{self.version.rpartition('!')[2]}.dist-info"
        fields = ["Metadata-Version: 2.1", f"Name: {self.name}", f"Version: {self.version}"]
        if self.summary:
            fields.append(f"Summary: {' '.join(self.summary.split())}")
        fields += [f"Requires-Dist: {line.partition('@')[0]}" for line in self.requires]  # a URL may have a token
        points = [line for group, lines in self.entry_points.items() if lines for line in (f"[{group}]", *lines)]
        contents = {"METADATA": fields, "entry_points.txt": points}
        return [
            made_file(f"{folder}/{name}", "\n".join([*lines, ""]).encode()) for name, lines in contents.items() if lines
        ]


def own_package(folder: Path, may_read: Callable[[Path], bool]) -> OwnPackage | None:
    """None if the folder names no package. Raises what the readers of its files raise."""
    toml, script, cfg = (folder / name for name in PROJECT_FILES)
    content = toml_in(toml) if may_read(toml) else {}
    sections = setup_sections(cfg) if may_read(cfg) else {}
    arguments = setup_arguments(script) if may_read(script) else {}
    tools, project = content.get("tool", {}), content.get("project", {})
    fields = sections.get("metadata", {}) | arguments | tools.get("poetry", {}) | project
    name = fields.get("name", "")
    if not re.fullmatch(r"[A-Za-z0-9][\w.-]*", name, re.ASCII):
        return None

    written = str(fields.get("version", ""))
    places = _version_places(folder, _module(name), written, tools)
    versions = [written, *(_version_in(file, variable) for file, variable in places if may_read(file))]
    version = next(filter(None, map(_normalised, versions)), UNKNOWN_VERSION)
    requires = fields.get("install_requires", sections.get("options", {}).get("install_requires", ()))
    has_build = "build-system" in content or "poetry" in tools or may_read(script) or "metadata" in sections
    return OwnPackage(
        name,
        version,
        fields.get("description", ""),
        strings_in(project.get("dependencies", requires)),
        _entry_points(fields, sections),
        is_packaged=tools.get("uv", {}).get("package", fields.get("package-mode", has_build)),
    )


def _entry_points(fields: Mapping[str, Any], sections: Mapping[str, Any]) -> dict[str, list[str]]:
    groups = dict(sections.get("options.entry_points", {}))
    for key in ("entry_points", "plugins", "entry-points"):
        if isinstance(fields.get(key), dict):
            groups |= fields[key]
    if isinstance(fields.get("scripts"), dict):
        groups["console_scripts"] = fields["scripts"]
    return {
        group: [f"{name} = {target}" for name, target in points.items() if isinstance(target, str)]
        if isinstance(points, dict)
        else strings_in(points)
        for group, points in groups.items()
    }


def _version_places(folder: Path, module: str, written: str, tools: Mapping[str, Any]) -> Iterator[tuple[Path, str]]:
    """The files that may tell a dynamic version, the best first, each with a variable's pattern."""
    directive, _, value = written.partition(":")  # of setup.cfg
    declared = {directive: value.strip()} | tools.get("setuptools", {}).get("dynamic", {}).get("version", {})
    for tool in ("hatch", "pdm"):
        declared |= tools.get(tool, {}).get("version", {})
    for name in strings_in(declared.get("file") or declared.get("path", ())):
        yield folder / name, "__version__|VERSION"
    path, _, variable = declared.get("attr", f"{module}.__version__").replace(".", "/").rpartition("/")
    for ending in (".py", "/__init__.py", "/_version.py", "/version.py", "/__about__.py"):
        for base in (folder, folder / "src"):
            yield base / (path + ending), re.escape(variable)
    yield folder / module / "VERSION", "VERSION"
    yield folder / "VERSION", "VERSION"
    installed = f".venv/lib/*/site-packages/{module}-*.dist-info/METADATA"
    for pattern in (installed, f"{module}.egg-info/PKG-INFO", f"src/{module}.egg-info/PKG-INFO", "PKG-INFO"):
        for file in sorted(folder.glob(pattern)):
            yield file, "Version"


def _version_in(file: Path, variable: str) -> str:
    if file.suffix == ".py":
        source = file.read_text("utf-8-sig", "replace")
        found = re.search(rf"""(?m)^(?:{variable})\b[\w :=]*= *["']([^"']+)["']\s*(#.*)?$""", source)
        return found[1] if found else ""
    text = document_text(file.read_bytes())
    found = re.search(rf"(?m)^(?:{variable}): (.*)", text)
    return found[1] if found else text


def _normalised(version: str) -> str:
    """The version as a build would write it; "" for other text."""
    from packaging.version import InvalidVersion, Version

    with suppress(InvalidVersion):
        return str(Version(version))
    return ""


def _module(name: str) -> str:
    return name_of(name).replace("-", "_")
