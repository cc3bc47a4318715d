# Reads a list of packages for pip, with all that it includes.
#
# Rule 1: pip gets the project's own files, unless it would fail on them or a layer must not hold
#         them. Then it gets their corrected lines.
# Rule 2: a package in a folder of the project is installed after the code, and its dependencies
#         before, so that a change of code installs none of them again.
from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.parse import quote

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line
from idunno.models.known.pythons import STANDARD_MODULES
from idunno.models.requirements import CONSTRAINT
from idunno.models.requirements.lines import lines_of, name_of
from idunno.planner.dockerfiles.project import Project
from idunno.planner.dockerfiles.syntax import can_copy, in_app
from idunno.planner.packages.known_packages import PLATFORMS
from idunno.planner.packages.own_package import PROJECT_FILES, own_package
from idunno.planner.packages.package_lists import INCLUDES, INDEX, extras_of, listed_in, one_option_each, pip_lines
from idunno.planner.packages.selection import Listed, Selection, may_apply_on_linux
from idunno.planner.packages.stored_list import open_list, reading

_NAMES_FILE: Final = re.compile(r"-[rcf]|--(requirement|constraint|find-links)\b")
_EDITABLE: Final = re.compile(r"^(-e|--editable)[\s=]*")


@dataclass(slots=True)
class PipList:
    """The lines that pip installs. Its methods raise InvalidArgument and OSError."""

    project: Project
    lines: list[str] = field(default_factory=list)
    constraints: list[str] = field(default_factory=list)
    files: list[Path] = field(default_factory=list)
    """The lists that the lines are from."""
    archives: list[str] = field(default_factory=list)
    """The project's wheels and folders of wheels that they name."""
    own: dict[str, str] = field(default_factory=dict)
    """The package in each folder that they name (rule 2)."""
    is_rewritten: bool = False
    _seen: set[tuple[Path, bool | str]] = field(default_factory=set)

    def read(self, file: Path, *, as_constraints: bool = False) -> None:
        if (file.resolve(), as_constraints) in self._seen:
            return
        self._seen.add((file.resolve(), as_constraints))
        self.files.append(file)
        name = self.project.name_of(file)
        self.is_rewritten |= name not in self.project.context or not can_copy(name) or file.is_symlink()
        for line in one_option_each(lines_of(file.read_bytes())):
            if _NAMES_FILE.match(line):
                self.is_rewritten |= "\\" in line
                self.add(pip_lines([line], file), file, "--find-links")
            elif as_constraints:
                self.constraints.append(line)
            else:
                self._add_line(line, file)

    def add(self, listed: Iterable[Listed], file: Path, index_option: str = "--extra-index-url") -> None:
        for one in listed:
            if one.requirement in INCLUDES:
                self._include(one, file)
            elif one.requirement == INDEX and isinstance(one.source, Path):
                self._add_wheel_folder(one.source, file)
            elif one.requirement == INDEX:
                self.lines.append(f"{index_option} {one.source}")
            elif isinstance(one.source, Path):
                self._add_local(one, one.source, file)
            elif one.requirement.startswith(CONSTRAINT):
                self.constraints.append(line_of(one).removeprefix(CONSTRAINT))
            else:
                self._add_line(line_of(one), file)

    def drop(self, names: Iterable[str]) -> None:
        unwanted = set(names) - {""}
        kept = [line for line in self.lines if name_of(line) not in unwanted]
        self.is_rewritten |= kept != self.lines
        self.lines = kept

    def _include(self, one: Listed, by: Path) -> None:
        file = Path(one.source)
        if url := re.search(r"(https?):/(.*)", file.as_posix()):
            self.lines.append(f"{one.requirement} {url[1]}://{url[2]}")
        elif file.is_file():
            self.read(file, as_constraints=bool(INCLUDES[one.requirement]))
        else:
            raise InvalidArgument(one_line(f"{by} includes {file}, which does not exist: correct that"))

    def _add_line(self, line: str, file: Path) -> None:
        bare = _EDITABLE.sub("", line)
        one = Listed(bare) if bare.startswith("-") else listed_in(bare, file.parent)
        name = name_of(one.requirement)
        if not one.source and bare.endswith((".whl", ".tar.gz", ".zip")) and "file:" not in bare:
            self._add_local(Listed(""), file.parent / bare.replace("\\", "/"), file)
        elif isinstance(one.source, Path):
            self._add_local(one, one.source, file)
        elif bare != line and not one.source:
            self._add_local(one, file.parent / bare.partition("[")[0], file)
        elif name == "sklearn":
            self._correct(f"sklearn in {file} is read as scikit-learn", "scikit-learn")
        elif name in STANDARD_MODULES or name in ("pkg-resources", "python"):
            self._correct(f"{name} in {file} is left out: it comes with Python")
        elif name in PLATFORMS and may_apply_on_linux(filter(None, one.markers)):
            self._correct(f"{name} in {file} is left out: it is not for Linux")
        elif "file:" in bare and not one.source and not bare.startswith("-"):
            self._correct(f"conda's builds in {file} come from the index", line_of(one))
        else:
            self.is_rewritten |= bare != line  # an editable clone would keep its URL's credentials
            self.lines.append(bare)

    def _correct(self, note: str, *lines: str) -> None:
        self.project.notes.append(note)
        self.lines += lines
        self.is_rewritten = True

    def _add_wheel_folder(self, path: Path, file: Path) -> None:
        name = self.project.name_of(path)
        if not self.project.has_folder(name):
            self._correct(f"{file} names the folder {path}, which the build does not get")
            return
        self.is_rewritten = True
        self.archives += [f"{name}/"] if name else [one for one in self.project.context if one.endswith(".whl")]
        self.lines.append(f"--find-links {shlex.quote(in_app(name))}")

    def _add_local(self, one: Listed, path: Path, file: Path) -> None:
        self.is_rewritten = True
        if not may_apply_on_linux(filter(None, one.markers)):
            return
        if not _is_package(path) and path.is_relative_to(file.parent):  # pip begins at its working directory
            path = self.project.folder.root / path.relative_to(file.parent)
        name = self.project.name_of(path)
        if name in self.project.context:
            self.archives.append(name)
            self.lines.append(
                line_of(Listed(one.requirement, one.markers, one.hashes, f"file://{quote(in_app(name))}"))
            )
        elif not self.project.has_folder(name):
            raise missing_package(file, path)
        elif _is_package(path):
            self._add_own(path, extras_of(one.requirement))
        else:
            self._correct(f"{path} in {file} is left out: it has no pyproject.toml or setup.py")

    def _add_own(self, path: Path, extras: Sequence[str]) -> None:
        if (key := (path.resolve(), ",".join(extras))) in self._seen:
            return
        self._seen.add(key)
        with reading(path):
            package = own_package(path, Path.is_file)
        self.own[self.project.name_of(path)] = name_of(package.name) if package else ""
        for file in filter(Path.is_file, (path / base for base in PROJECT_FILES)):
            with reading(file):
                listed = list(open_list(file, path).packages(Selection(extras=tuple(extras))))
            self.add(listed, file)


def missing_package(file: Path, path: Path) -> InvalidArgument:
    why = f"{file} takes a package from {path}, which the build does not get"
    return InvalidArgument(one_line(f"{why}: put it into the project, or deploy a folder that has both"))


def line_of(one: Listed) -> str:
    """As pip reads it."""
    line = one.requirement
    if isinstance(one.source, str) and "://" in one.source:
        name = re.split(r"[=<>~!]", line)[0]
        line = f"{name} @ {one.source}" if name_of(name) else one.source
    if markers := [f"({marker})" for marker in one.markers if marker]:
        line += f" ; {' and '.join(markers)}"
    return " --hash=".join([line, *one.hashes])


def _is_package(path: Path) -> bool:
    return path.is_file() or any((path / base).is_file() for base in PROJECT_FILES)
