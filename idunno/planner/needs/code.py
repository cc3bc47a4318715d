"""The calls that a project's code makes to libraries. Nothing is run."""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from idunno.models.kinds import FoundModel
from idunno.models.kinds.code_paths import UNKNOWN
from idunno.models.kinds.survey_cache import Section
from idunno.models.kinds.syntax_trees import N, nodes_of, per_node, tree_of, walk
from idunno.planner.needs import config_files
from idunno.planner.needs.model_names import DefaultValues, SeparateValues
from idunno.planner.needs.values import AppValues, argument_of
from idunno.planner.projects.folder import PARSED_BYTES_MAX, TESTS, Folder, joined, parents
from idunno.planner.starts.python_code import is_main_test

BY_FILE: Final = "<project>"
"""Stands for the project's folder in a path that begins with `__file__`."""
_CODES: Final[Section[Code]] = Section(size_max=4)


class Origin(NamedTuple):
    """What an imported name stands for."""

    name: str  # with its package
    statement: str  # which imports it


class Call(NamedTuple):
    """A call in a module."""

    file: str
    node: ast.Call
    name: str  # with its package, if it is imported

    def argument(self, position: int | None, *keywords: str) -> ast.expr | None:
        return argument_of(self.node, position, *keywords)


class Code:
    """The modules that an app runs. `files`: all the project's. `scripts`: the modules that run as
    `__main__`. `variables`: those that its deployer has set."""

    def __init__(
        self,
        trees: Mapping[str, ast.Module],
        files: Mapping[str, Path],
        scripts: Collection[str],
        variables: Mapping[str, str],
    ) -> None:
        self.trees = {name: _as_run(tree, is_main=name in scripts) for name, tree in trees.items()}
        self.files, self._variables = files, variables
        self.origins = {name: _origins(tree) for name, tree in self.trees.items()}

    @classmethod
    def in_folder(cls, folder: Folder, modules: Sequence[str], variables: Mapping[str, str]) -> Code:
        """`modules` begins with the app's. Without them, all but the tests count."""
        every = [name for name in folder.files if name.endswith(".py") and not TESTS.search(name)]
        trees = {name: folder.tree(name) for name in modules or every}
        key = folder, tuple(modules), tuple(variables.items())
        return _CODES.get(key, lambda: cls(trees, folder.files, modules[:1] or every, variables))

    @classmethod
    def of_version(cls, found: FoundModel, variables: Mapping[str, str]) -> Code:
        """For the sandbox. Raises OSError."""
        trees, left = {}, PARSED_BYTES_MAX
        for file in found.files:
            is_run = file.name in found.modules if found.modules else not TESTS.search(file.name)
            if file.path and file.name.endswith(".py") and is_run and file.size <= left:
                left -= file.size
                with suppress(SyntaxError, ValueError, RecursionError):  # its load reports that
                    trees[file.name] = tree_of(file.path)
        start = found.run_files.launch.start
        files = {file.name: file.path for file in found.files if file.path}
        return cls(trees, files, [start.script] if start else [], variables)

    def calls(self, pattern: str) -> list[Call]:
        """Those whose whole name matches."""
        names = set(filter(re.compile(pattern).fullmatch, self._called_names))
        return [call for call in self._calls if call.name in names] if names else []

    def importers(self, package: str) -> list[str]:
        """The modules that import a package, or a part of it."""
        return [
            file
            for file, origins in self.origins.items()
            if any(f"{one.name}.".startswith(f"{package}.") for one in origins.values())
        ]

    def patterns(self, node: ast.expr | None) -> list[str]:
        """The strings that an expression may be, with "*" for each unknown part."""
        return [] if node is None else self._paths.values(node)

    def strings(self, node: ast.expr | None) -> list[str]:
        """Those that are wholly known."""
        return [one for one in self.patterns(node) if one and UNKNOWN not in one]

    def has(self, path: str, module: str) -> bool:
        """Whether a path in this module leads to a file or folder of the project."""
        return any(joined(place, path) in self._names for place in parents(module))

    def _nodes_of(self, *types: type[N]) -> list[N]:
        return [node for tree in self.trees.values() for node in nodes_of(tree, *types)]

    @cached_property
    def _names(self) -> set[str]:
        folders = set(map(posixpath.dirname, self.files))
        return {*self.files, *folders, *(above for one in folders for above in parents(one))}

    @cached_property
    def nodes(self) -> list[ast.AST]:
        return [node for tree in self.trees.values() for node in walk(tree)]

    @cached_property
    def _paths(self) -> AppValues:
        return self._read_by(AppValues)

    @cached_property
    def separate(self) -> AppValues:
        return self._read_by(SeparateValues)

    @cached_property
    def defaults(self) -> AppValues:
        return self._read_by(DefaultValues)

    def _read_by(self, reader: type[AppValues]) -> AppValues:
        texts = (node.value for node in self._nodes_of(ast.Constant) if isinstance(node.value, str))
        named = {posixpath.basename(text) for text in texts if text.endswith(config_files.SUFFIXES)}
        paths = [path for path in self.files.values() if path.name in named][: config_files.FILES_MAX]
        entries = [entry for path in paths for entry in config_files.entries_in(path)]
        return reader({f"{BY_FILE}/{name}": tree for name, tree in self.trees.items()}, self._variables, entries)

    @cached_property
    def _calls(self) -> list[Call]:
        return [Call(file, node, name) for file, tree in self.trees.items() for node, name in named_calls(tree)]

    @cached_property
    def _called_names(self) -> set[str]:
        return {call.name for call in self._calls}


def dotted(node: ast.expr) -> str:
    """A name such as `a.b.c`. It begins with a dot after any other expression."""
    if isinstance(node, ast.Attribute):
        return f"{dotted(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else ""


def _as_run(tree: ast.Module, *, is_main: bool) -> ast.Module:
    if not any(map(is_main_test, tree.body)):
        return tree  # with all that is known of it
    body: list[ast.stmt] = []
    for statement in tree.body:
        if is_main_test(statement):
            body += statement.body if is_main else statement.orelse
        else:
            body.append(statement)
    return ast.Module(body, [])


@per_node
def named_calls(tree: ast.Module) -> list[tuple[ast.Call, str]]:
    found, origins = [], _origins(tree)
    for node in sorted(nodes_of(tree, ast.Call), key=lambda one: one.lineno):
        first, dot, rest = dotted(node.func).partition(".")
        origin = origins.get(first)
        found.append((node, f"{origin.name if origin else first}{dot}{rest}"))
    return found


@per_node
def _origins(tree: ast.Module) -> dict[str, Origin]:
    return dict(_imported_names(tree))


def _imported_names(tree: ast.Module) -> Iterator[tuple[str, Origin]]:
    for node in nodes_of(tree, ast.Import, ast.ImportFrom):
        if isinstance(node, ast.Import):
            for one in node.names:
                name = one.name if one.asname else one.name.partition(".")[0]
                yield one.asname or name, Origin(name, ast.unparse(ast.Import([one])))
        elif isinstance(node, ast.ImportFrom) and not node.level:
            for one in node.names:
                statement = ast.unparse(ast.ImportFrom(node.module, [one], 0))
                yield one.asname or one.name, Origin(f"{node.module}.{one.name}", statement)
