"""The files of a project folder, and its parsed sources. Nothing is run."""

from __future__ import annotations

import ast
import os
import posixpath
import re
from collections.abc import Hashable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, lru_cache
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text
from idunno.models.kinds.files import is_included
from idunno.models.kinds.ignore_file import IGNORE, IgnoreFile
from idunno.models.kinds.module_index import index_of
from idunno.models.kinds.survey_cache import Section
from idunno.models.kinds.syntax_trees import per_node, tree_of
from idunno.planner.projects.survey import per_folder
from idunno.planner.starts.recipes import Recipe

SCANNED_MAX: Final = 200_000
"""A project may hold the images that its model was trained on."""
TEXT_BYTES_MAX: Final = 1024 * 1024
PARSED_BYTES_MAX: Final = 8 * TEXT_BYTES_MAX
"""Of all sources together. A syntax tree takes about 50 times the memory of its text."""
KEPT_CHARACTERS_MAX: Final = 32 * TEXT_BYTES_MAX
"""Of all texts together. Further ones are read each time."""
FOLDERS_MAX: Final = 4
"""Of one survey. A Dockerfile's project may be another folder than the deployed one."""
_FOLDERS: Final[Section[Folder]] = Section(FOLDERS_MAX)
TESTS: Final = re.compile(r"(?i)(^|/)((\w+[_-])?tests?/|(test_[^/]*|[^/]*_test|tests?|conftest)\.py$)")
HIDDEN: Final = "hidden"
_OF_AN_ENVIRONMENT: Final = ("pyvenv.cfg", "conda-meta", "bin/activate", "Scripts/activate")


@dataclass(frozen=True, slots=True)
class Import:
    """The folder in which an import finds its first name. For a relative one, that is a package."""

    root: str
    name: str
    is_relative: bool


@dataclass(slots=True)
class _Held:
    """The sizes of the texts and trees that a folder shares with its copies."""

    characters: int = 0
    parsed_bytes: int = 0


class Folder:
    """A scanned project. Names are relative to `root`. Raises InvalidArgument, OSError."""

    def __init__(self, root: Path) -> None:
        self.root, self.ignore = root, IgnoreFile(root)
        self.files: dict[str, Path] = {}
        self.folders = {""}
        self.skipped: dict[str, str] = {}
        """Why a file is not in `files`, or a folder was not entered. Its name ends with "/"."""
        self.invalid: dict[str, str] = {}
        """Why `tree` could not parse a module."""
        self.facts: dict[Hashable, object] = {}
        """The results of `per_folder` functions."""
        self.services: list[Recipe] | None = None
        """Those of Compose, once they are read. They depend on a deploy's options."""
        self.gpus = 0
        """The cards of the container that this reading plans."""
        self.readings: list[Folder] = []
        """Its copies, one for each way in which its services were read, and for each device."""
        self._texts: dict[str, str] = {}
        self._trees: dict[str, ast.Module] = {}
        self._held = _Held()
        self._scanned = 0
        for top, folders, names in os.walk(root, followlinks=True):
            self._scanned += len(folders) + len(names)
            if self._scanned > SCANNED_MAX:
                break
            folders[:] = [name for name in sorted(folders) if self._add(Path(top, name), "/")]
            for name in sorted(names):
                self._add(Path(top, name), "")

    def check_complete(self) -> None:
        """Raises InvalidArgument if the scan was cut short. For warnings, a part is enough."""
        if self._scanned > SCANNED_MAX:
            raise InvalidArgument(f"{self.root} has more than {SCANNED_MAX:,} files: name its data folders in {IGNORE}")

    def _add(self, path: Path, slash: str) -> bool:
        name = path.relative_to(self.root).as_posix()
        wanted = self.ignore.sends(name + slash)
        if wanted is False:
            why = IGNORE
        elif not (os.access(path, os.R_OK) and (slash or path.is_file()) and name.isprintable()):
            why = "unreadable"
        elif not wanted and slash and is_installed(path):
            why = "installed packages"
        else:
            why = "" if is_included(path, wanted) else HIDDEN
        if why:
            self.skipped[name + slash] = why
        elif slash:
            self.folders.add(name)
        else:
            self.files[name] = path
        return not why

    def is_readable(self, name: str) -> bool:
        """Whether `text` takes it. A hidden file is not sent, but may declare something."""
        return name in self.files or self.skipped.get(name) == HIDDEN

    def text(self, name: str) -> str:
        """The beginning of a file, whatever its encoding is."""
        if name in self._texts:
            return self._texts[name]
        text = self._read(name)
        if self._held.characters + len(text) <= KEPT_CHARACTERS_MAX:
            self._held.characters += len(text)
            self._texts[name] = text
        return text

    def _read(self, name: str) -> str:
        with (self.root / name).open("rb") as file:
            content = file.read(TEXT_BYTES_MAX)
        with suppress(UnicodeDecodeError):
            return document_text(content).replace("\r\n", "\n")
        return content.decode("latin-1").replace("\r\n", "\n")

    def tree(self, name: str) -> ast.Module:
        """Empty for a module that cannot be parsed: if the app imports it, its load says why."""
        if name not in self._trees:
            self._trees[name], size = ast.Module([], []), self.files[name].stat().st_size
            if size <= min(TEXT_BYTES_MAX, PARSED_BYTES_MAX - self._held.parsed_bytes):
                self._held.parsed_bytes += size
                try:
                    self._trees[name] = tree_of(self.files[name])
                except (SyntaxError, ValueError, RecursionError, MemoryError) as error:
                    self.invalid[name] = str(error)
        return self._trees[name]

    def module(self, path: str) -> str:
        """The file of the module a/b; "" if there is none."""
        if (package := joined(path, "__init__.py")) in self.files:
            return package
        return f"{path}.py" if f"{path}.py" in self.files else ""

    def imported(self, entry: str) -> tuple[list[str], list[Import]]:
        """The modules that importing `entry` runs, and the imports among them."""
        modules, needs = self._imported(entry)
        return list(modules), list(needs)

    @per_folder
    def _imported(self, entry: str) -> tuple[list[str], list[Import]]:
        modules, needs, seen = [entry], [], {entry}
        places = (*parents(entry), *(joined(one, "src") for one in parents(entry)))
        roots = [(place, self._importable.get(place, set())) for place in places]
        for name in modules:  # grows during the loop
            # Without the roots that have none of its imports, most entries share one result.
            wanted = _top_names(self.tree(name))
            useful = tuple(root for root, names in roots if not names.isdisjoint(wanted))
            for need, files in self._resolved_imports(name, useful):
                needs.append(need)
                modules += [one for one in files if one not in seen]
                seen.update(files)
        return modules, needs

    @cached_property
    def _importable(self) -> dict[str, set[str]]:
        """The names of the modules and packages in each folder."""
        names: dict[str, set[str]] = {}
        for path in (*self.folders, *(name.removesuffix(".py") for name in self.files if name.endswith(".py"))):
            place, _, name = path.rpartition("/")
            names.setdefault(place, set()).add(name)
        return names

    @per_folder
    def _resolved_imports(self, name: str, roots: tuple[str, ...]) -> list[tuple[Import, list[str]]]:
        """A module's imports of the project's own code, each with the files that it runs."""
        resolved = []
        for level, module, members in _imports(self.tree(name)):
            for root in parents(name)[level - 1 : level] if level else roots:
                path = f"{root}/{module}".strip("/")
                found = [self.module(path)]
                if path in self.folders:
                    found += [self.module(joined(path, member)) for member in members]
                if set(found) - {"", name}:
                    top = root if level else joined(root, module.partition("/")[0])
                    found += [self.module(joined(root, package)) for package in parents(module)[:-1]]
                    need = Import(*posixpath.split(top), is_relative=level > 0)
                    resolved.append((need, [one for one in dict.fromkeys(found) if one]))
                    break
        return resolved


def folder_at(root: Path) -> Folder:
    """The one that all plans of this deploy share. Raises InvalidArgument, OSError."""
    return _FOLDERS.get(root, lambda: Folder(root))


@lru_cache(maxsize=4096)
def joined(*parts: str) -> str:
    """A normalised name, which is "" for the project's own folder."""
    path = posixpath.normpath(posixpath.join(*parts))
    return "" if path == "." else path


def parents(name: str) -> list[str]:
    """The folders above a file, from its own to the project's."""
    return list(_parents(name))


@lru_cache(maxsize=4096)
def _parents(name: str) -> tuple[str, ...]:
    return tuple(joined(str(one)) for one in PurePosixPath(name).parents)


def is_installed(folder: Path) -> bool:
    is_environment = any(os.path.exists(folder / sign) for sign in _OF_AN_ENVIRONMENT)
    return is_environment or folder.name in ("node_modules", "site-packages")


@per_node
def _top_names(tree: ast.Module) -> set[str]:
    """The first name of each absolute import."""
    return {module.partition("/")[0] for level, module, _ in _imports(tree) if not level}


def _imports(tree: ast.Module) -> Iterator[tuple[int, str, list[str]]]:
    for node in index_of(tree).imports:
        if isinstance(node, ast.Import):
            yield from ((0, one.name.replace(".", "/"), []) for one in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield node.level, (node.module or "").replace(".", "/"), [one.name for one in node.names]
