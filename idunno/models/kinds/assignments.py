"""The expressions that code assigns or passes to each of its variables."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import count
from typing import TypeAlias

from idunno.models.kinds.module_index import Function
from idunno.models.kinds.syntax_trees import per_node

Variable: TypeAlias = tuple[Function | None, str]
"""A name, with the function to which it is local."""


class Assignments:
    """`functions`: by the name that calls them. Thousands may be named `__init__` or `forward`, so
    an argument is stored under that name, and not for each of them."""

    def __init__(self, functions: Mapping[str, Sequence[Function]]) -> None:
        self._names = defaultdict[Function, list[str]](list)
        for name, alike in functions.items():
            for function in alike:
                self._names[function].append(name)
        self._order = count()
        self._assigned = defaultdict[Variable, list[tuple[int, ast.expr]]](list)
        self._passed = defaultdict[tuple[str, int | str], list[tuple[int, ast.expr]]](list)

    def add(self, variable: Variable, value: ast.expr) -> None:
        self._assigned[variable].append((next(self._order), value))

    def add_arguments(self, called: str, call: ast.Call) -> None:
        for position, value in enumerate(call.args):
            self._passed[called, position].append((next(self._order), value))
        for keyword in call.keywords:
            self._passed[called, keyword.arg or ""].append((next(self._order), keyword.value))

    def of(self, variable: Variable) -> list[ast.expr]:
        """In the order in which they were added."""
        function, name = variable
        found = list(self._assigned.get(variable, ()))
        if function is not None:
            positional = _positional(function)
            for called in self._names.get(function, ()):
                found += self._passed.get((called, name), ())
                if name in positional:
                    found += self._passed.get((called, positional.index(name)), ())
        return [value for _, value in sorted(found)]


def parameters(function: Function) -> list[str]:
    return [one.arg for one in (*function.args.posonlyargs, *function.args.args) if one.arg not in ("self", "cls")]


@per_node
def _positional(function: Function) -> list[str]:
    """The parameters that take a call's positional arguments."""
    return parameters(function) + ([function.args.vararg.arg] if function.args.vararg else [])
