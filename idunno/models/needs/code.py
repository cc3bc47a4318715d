"""The calls that a project's code makes to libraries. Nothing is run."""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Final, NamedTuple

from idunno.models.kinds import FoundModel
from idunno.models.kinds.code_paths import UNKNOWN, CodePaths
from idunno.models.projects.folder import PARSED_BYTES_MAX, TESTS, Folder, joined, parents
from idunno.models.starts.python_code import is_main_test

BY_FILE: Final = "<project>"
"""Stands for the project's folder in a path that begins with `__file__`."""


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
        if position is not None and position < len(self.node.args):
            return self.node.args[position]
        return next((one.value for one in self.node.keywords if one.arg in keywords), None)


class Code:
    """The modules that an app runs. `files`: the names of all the project's files. `scripts`: the
    modules that run as `__main__`."""

    def __init__(self, trees: Mapping[str, ast.Module], files: Collection[str], scripts: Collection[str]) -> None:
        self.trees = {name: _as_run(tree, is_main=name in scripts) for name, tree in trees.items()}
        self.files = files
        self.origins = {name: dict(_origins(tree)) for name, tree in self.trees.items()}

    @classmethod
    def in_folder(cls, folder: Folder, modules: Sequence[str] = ()) -> Code:
        """`modules` begins with the app's. Without them, all but the tests count."""
        every = [name for name in folder.files if name.endswith(".py") and not TESTS.search(name)]
        return cls({name: folder.tree(name) for name in modules or every}, folder.files, modules[:1] or every)

    @classmethod
    def of_version(cls, found: FoundModel) -> Code:
        """For the sandbox. Raises OSError."""
        trees, left = {}, PARSED_BYTES_MAX
        for file in found.files:
            is_run = file.name in found.modules if found.modules else not TESTS.search(file.name)
            if file.path and file.name.endswith(".py") and is_run and file.size <= left:
                left -= file.size
                with suppress(SyntaxError, ValueError, RecursionError):  # its load reports that
                    trees[file.name] = ast.parse(file.path.read_bytes())
        start = found.run_files.launch.start
        return cls(trees, {file.name for file in found.files}, [start.script] if start else [])

    def calls(self, pattern: str) -> list[Call]:
        """Those whose whole name matches."""
        matches = re.compile(pattern).fullmatch
        return [call for call in self._calls if matches(call.name)]

    def later_calls(self, pattern: str) -> list[Call]:
        """Those that a request may make. Streamlit runs its whole script for each."""
        scripts = self.importers("streamlit")
        return [call for call in self.calls(pattern) if call.file in scripts or call.node in self._in_functions]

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

    @cached_property
    def _names(self) -> set[str]:
        folders = set(map(posixpath.dirname, self.files))
        return {*self.files, *folders, *(above for one in folders for above in parents(one))}

    @cached_property
    def _in_functions(self) -> set[ast.AST]:
        every = (node for tree in self.trees.values() for node in ast.walk(tree))
        functions = (node for node in every if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
        return {node for function in functions for node in ast.walk(function) if isinstance(node, ast.Call)}

    @cached_property
    def _paths(self) -> CodePaths:
        return CodePaths({f"{BY_FILE}/{name}": tree for name, tree in self.trees.items()})

    @cached_property
    def _calls(self) -> list[Call]:
        found = []
        for file, tree in self.trees.items():
            nodes = [node for node in ast.walk(tree) if isinstance(node, ast.Call)]
            for node in sorted(nodes, key=lambda one: one.lineno):
                first, dot, rest = dotted(node.func).partition(".")
                origin = self.origins[file].get(first)
                found.append(Call(file, node, f"{origin.name if origin else first}{dot}{rest}"))
        return found


def dotted(node: ast.expr) -> str:
    """A name such as `a.b.c`. It begins with a dot after any other expression."""
    if isinstance(node, ast.Attribute):
        return f"{dotted(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else ""


def _as_run(tree: ast.Module, *, is_main: bool) -> ast.Module:
    body: list[ast.stmt] = []
    for statement in tree.body:
        if is_main_test(statement):
            body += statement.body if is_main else statement.orelse
        else:
            body.append(statement)
    return ast.Module(body, [])


def _origins(tree: ast.Module) -> Iterator[tuple[str, Origin]]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            for one in node.names:
                name = one.name if one.asname else one.name.partition(".")[0]
                yield one.asname or name, Origin(name, ast.unparse(ast.Import([one])))
        elif isinstance(node, ast.ImportFrom) and not node.level:
            for one in node.names:
                statement = ast.unparse(ast.ImportFrom(node.module, [one], 0))
                yield one.asname or one.name, Origin(f"{node.module}.{one.name}", statement)
