"""Syntax trees that a deploy parses and traverses once. Nothing may change them."""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterable
from functools import cache, wraps
from itertools import chain, zip_longest
from pathlib import Path
from typing import Final, TypeVar, cast

from idunno.models.kinds.survey_cache import Section

KEPT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Of the sources whose trees a survey keeps: those that a `Folder` parses, and as many imports."""
_TREES: Final = Section[ast.Module](KEPT_BYTES_MAX)
_NOT_WALKED: Final = ("ctx", "op", "ops", "id", "attr", "arg", "type_comment")
"""The fields with strings, contexts and operators."""

N = TypeVar("N", bound=ast.AST)
T = TypeVar("T")


def tree_of(path: Path) -> ast.Module:
    """Raises OSError, and as `ast.parse` does."""
    return _TREES.get(path.absolute(), lambda: _parsed(path), path.stat().st_size)


def _parsed(path: Path) -> ast.Module:
    """A client on 3.14 must see the imports of a project for 3.15."""
    return ast.parse(re.sub(rb"(?m)^([ \t]*)lazy (?=import |from )", rb"\1", path.read_bytes()), path.name)


def per_node(function: Callable[[N], T]) -> Callable[[N], T]:
    """Stores the result in the node, so it is freed with the tree. Callers must not change it."""
    key = f"{function.__module__}.{function.__qualname__}"

    @wraps(function)
    def cached(node: N) -> T:
        results = node.__dict__
        if key not in results:
            results[key] = function(node)
        return cast("T", results[key])

    return cached


def walk(node: ast.AST) -> list[ast.AST]:
    """The nodes of `ast.walk`, in its order, without contexts and operators."""
    return [node, *chain.from_iterable(_levels_below(node))]


def nodes_of(scope: ast.AST, *types: type[N]) -> list[N]:
    """Those of `walk` that have one of these exact types."""
    wanted = set(types)
    return cast("list[N]", [node for node in walk(scope) if type(node) in wanted])


@per_node
def _levels_below(node: ast.AST) -> list[list[ast.AST]]:
    levels = [_children([node])]
    if isinstance(node, ast.Module | ast.ClassDef):  # their functions are also walked alone
        rows = zip_longest(*map(_levels_below, levels[0]), fillvalue=())
        return levels + [list(chain.from_iterable(row)) for row in rows]
    while below := _children(levels[-1]):
        levels.append(below)
    return levels


def _children(nodes: Iterable[ast.AST]) -> list[ast.AST]:
    children: list[ast.AST] = []
    for node in nodes:
        kind: type = type(node)
        for field in _walked_fields(kind):
            value = getattr(node, field, None)
            if type(value) is list:
                for item in value:
                    if isinstance(item, ast.AST):
                        children.append(item)
            elif isinstance(value, ast.AST):
                children.append(value)
    return children


@cache
def _walked_fields(kind: type[ast.AST]) -> tuple[str, ...]:
    return () if kind is ast.Constant else tuple(field for field in kind._fields if field not in _NOT_WALKED)
