"""The nodes of an imported module, by what an analysis looks for."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from functools import cached_property
from typing import Final, TypeAlias, TypeVar, cast

from idunno.models.kinds.syntax_trees import per_node, walk

N = TypeVar("N", bound=ast.AST)
Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda

_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_BINDINGS: Final = {
    *(ast.Assign, ast.AnnAssign, ast.NamedExpr, ast.AugAssign, ast.withitem, ast.alias, ast.Dict, ast.Call),
    *(ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef),
}


class ModuleIndex:
    """Each list is in the order of the module's statements, and has outer nodes first."""

    def __init__(self, tree: ast.Module) -> None:
        self.nodes: list[ast.AST] = []
        for statement in _imported_statements(tree):
            self.nodes += walk(statement)

    def of_types(self, *types: type[N]) -> list[N]:
        wanted = set(types)
        return cast("list[N]", [node for node in self.nodes if type(node) in wanted])

    @cached_property
    def imports(self) -> list[ast.stmt]:
        return self.of_types(ast.Import, ast.ImportFrom)

    @cached_property
    def calls(self) -> list[ast.Call]:
        return self.of_types(ast.Call)

    @cached_property
    def bindings(self) -> list[ast.AST]:
        """Those that may give a value to a variable, a key or a parameter."""
        return self.of_types(*_BINDINGS)

    @cached_property
    def loops(self) -> list[ast.For | ast.comprehension]:
        return self.of_types(ast.For, ast.comprehension)

    @cached_property
    def own_paths(self) -> list[ast.Name]:
        """The uses of `__file__`."""
        return [node for node in self.of_types(ast.Name) if node.id == "__file__"]

    @cached_property
    def scopes(self) -> dict[ast.AST, Function]:
        """The innermost function that has each local variable."""
        scopes: dict[ast.AST, Function] = {}
        functions: list[Function] = self.of_types(*_FUNCTIONS)
        for function in functions:
            scopes |= dict.fromkeys(_local_names(function), function)
        return scopes


@per_node
def index_of(tree: ast.Module) -> ModuleIndex:
    return ModuleIndex(tree)


def _imported_statements(tree: ast.Module) -> Iterator[ast.stmt]:
    """All but the body of `if __name__ == "__main__"`."""
    for statement in tree.body:
        match statement:
            case ast.If(test=ast.Compare(ast.Name("__name__"), [ast.Eq()], [ast.Constant("__main__")])):
                yield from statement.orelse
            case _:
                yield statement


def _local_names(function: Function) -> list[ast.Name]:
    inside = walk(function)
    names = [one for one in inside if type(one) is ast.Name]
    own = {one.id for one in names if type(one.ctx) is ast.Store}
    own |= {one.arg for one in inside if type(one) is ast.arg}
    own -= {name for one in inside if type(one) is ast.Global or type(one) is ast.Nonlocal for name in one.names}
    return [one for one in names if one.id in own]
