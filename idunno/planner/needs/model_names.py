"""Narrower readings of an app's strings: which of them can name a model, and which is its default.

AppValues merges all that share a name, and all parts of a record, so that it misses no file."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Final

from idunno.models.kinds.code_paths import UNKNOWN
from idunno.models.kinds.syntax_trees import nodes_of
from idunno.planner.needs.values import CHOICES, AppValues, argument_of, name_in

EXPRESSIONS_MAX: Final = 200
"""Of those that one look-up follows."""
_OF_A_SETTING: Final = re.compile(r"(?i)(\w*_)?(device(_map)?|d?type|precision|mode|host|format)")


class SeparateValues(AppValues):
    """Keeps the fields of records, the items of tuples, and libraries' arguments apart."""

    @cached_property
    def _classes(self) -> set[str]:
        return {one.name for tree in self._trees for one in nodes_of(tree, ast.ClassDef)}

    def _record_arguments(self, call: ast.Call) -> None:
        called = name_in(call.func)
        is_own = called in self._functions or called in self._classes
        if is_own or not called.istitle() or called in ("Config", "Namespace"):
            super()._record_arguments(call)

    def _assign(self, target: ast.expr, value: ast.expr) -> None:
        if isinstance(target, ast.Tuple) and not isinstance(value, ast.Tuple | ast.List):
            value = ast.Tuple([ast.Subscript(value, ast.Constant(at)) for at in range(len(target.elts))])
        super()._assign(target, value)

    def _evaluate(self, node: ast.expr) -> Iterable[str]:
        if isinstance(node, ast.Dict):
            fields = zip(node.keys, node.values, strict=True)
            return self._union(value for key, value in fields if not _OF_A_SETTING.fullmatch(str(_constant(key))))
        if isinstance(node, ast.Subscript) and name_in(node) not in self._changed_fields:
            return self._union(self._items(node)) or super()._evaluate(node)
        return super()._evaluate(node)

    @cached_property
    def _changed_fields(self) -> set[str]:
        lookups = (one for tree in self._trees for one in nodes_of(tree, ast.Subscript))
        return {name_in(one) for one in lookups if isinstance(one.ctx, ast.Store)} - {""}

    def _possible_keys(self, key: ast.expr) -> list[object]:
        """Empty if it may be any."""
        return [key.value] if isinstance(key, ast.Constant) else []

    def _items(self, lookup: ast.Subscript, depth: int = 0) -> Iterator[ast.expr]:
        """What a look-up finds in the literals that it reads."""
        keys = self._possible_keys(lookup.slice)
        for one in self._origins(lookup.value, depth):
            if isinstance(one, ast.Dict):
                entries = list(zip(map(_constant, one.keys), one.values, strict=True))
            else:
                entries = list(enumerate(one.elts)) if isinstance(one, ast.Tuple | ast.List) else []
            for key, value in entries:
                if key in keys or not (keys or _OF_A_SETTING.fullmatch(str(key))):
                    yield value

    def _origins(self, node: ast.expr, depth: int = 0) -> list[ast.expr]:
        """The expressions that it stands for, through variables, functions and look-ups."""
        found = [node]
        for one in found:  # grows during the loop
            more: Iterable[ast.expr] = ()
            if isinstance(one, ast.Name | ast.Attribute):
                more = self._assigned.of((self._scope.get(one), name_in(one)))
            elif isinstance(one, ast.Call):
                more = self._returned_by(name_in(one.func))
            elif isinstance(one, ast.Subscript) and depth < 2:
                more = self._items(one, depth + 1)
            found += [each for each in more if each not in found][: EXPRESSIONS_MAX - len(found)]
        return found


class DefaultValues(SeparateValues):
    """The strings of a request that chooses nothing."""

    def _possible_keys(self, key: ast.expr) -> list[object]:
        return super()._possible_keys(key) or [one for one in self._values(key) if UNKNOWN not in one]

    def _evaluate(self, node: ast.expr) -> Iterable[str]:
        match node:
            case ast.Call(ast.Attribute(attr=widget)) if widget in CHOICES:
                if value := argument_of(node, None, "value"):
                    return self._values(value)
                choices = argument_of(node, CHOICES[widget], "choices", "options")
                index = _constant(argument_of(node, 2, "index") or ast.Constant(0))
                if choices and isinstance(index, int):
                    return self._labels(choices)[index:][:1]
        return super()._evaluate(node)

    def _labels(self, choices: ast.expr) -> list[str]:
        """Of a select box, in their order. A dictionary gives its keys."""
        match choices:
            case ast.Call(ast.Name("list" | "tuple"), [inner]) | ast.Call(ast.Attribute(inner, "keys")):
                return self._labels(inner)
            case ast.Call(ast.Name("sorted"), [inner]):
                return sorted(self._labels(inner))
        keys = [key for one in self._origins(choices) if isinstance(one, ast.Dict) for key in one.keys if key]
        return self._union(keys or [choices])


def _constant(node: ast.expr | None) -> object:
    return node.value if isinstance(node, ast.Constant) else None
