"""Which calls a request can reach, and what has surely happened before them. Nothing is run.

Rule 1: functions of one name are one function, as in `Code`.
"""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from functools import cached_property
from typing import Final

from idunno.models.kinds.code_paths import UNKNOWN
from idunno.models.kinds.module_index import Function
from idunno.models.kinds.syntax_trees import walk
from idunno.planner.needs.code import Code, dotted

_CALLED_BY_SERVERS: Final = re.compile(
    r"(predict|stream)(_\w+)?|get|post|put|patch|delete|do_[A-Z]+|on_\w+|form_valid|(perform_)?(create|update)|__call__"
)
"""The names of functions that idunno or a framework calls, without a decorator or a reference."""
_PLAIN_DECORATORS: Final = r"staticmethod|classmethod|(click|torch)\..*"
_TESTS_FOR_FILE: Final = r".*\.(exists|isfile|is_file)"
_OF_A_FILE: Final = r"\.(exists|is_?file|is_?dir|getsize|getmtime|stat)\("


class CallPaths:
    """The ways from an app's entry points to its calls."""

    def __init__(self, code: Code) -> None:
        self._code = code

    def may_change(self, write: ast.Call, path: str) -> bool:
        """Whether a request may make this call while the file exists. What an app writes only in
        place of a missing file, it can make again, unless each user or document has its own."""
        if UNKNOWN in path:
            return self._is_reached(write, self._code.runs_at_start)
        return self._is_reached(write, lambda node: self._code.runs_at_start(node) or self._needs_absence(node, path))

    def may_precede(self, read: ast.Call, writes: Collection[ast.Call]) -> bool:
        """Whether a start or a request may make this call without having made one of those."""
        return self._is_reached(read, lambda node: self._follows(node, writes, _sure_calls), or_unused=True)

    def is_apart(self, read: ast.Call, writes: Collection[ast.Call]) -> bool:
        """Whether a start or a request makes this call where none of those can have come before."""
        return self._is_reached(read, lambda node: self._follows(node, writes, _all_calls))

    def _is_reached(self, call: ast.Call, is_closed: Callable[[ast.AST], bool], *, or_unused: bool = False) -> bool:
        """Whether a way leads to it on which no call is closed. `or_unused`: a way may also begin
        in a function that nothing calls."""
        calls: list[ast.AST] = [call]
        seen = set[Function]()
        for node in calls:  # grows during the loop
            function = next((one for one in self._above(node) if isinstance(one, Function)), None)
            if function in seen or is_closed(node):
                continue
            if function is None or isinstance(function, ast.Lambda):
                return True
            seen.add(function)
            uses = self._uses[self._name_of(function)]
            callers = [self._parents[use] for use in uses if self._is_called(use)]
            if _is_entry_point(function) or len(callers) < len(uses) or (or_unused and not uses):
                return True
            calls += callers
        return False

    def _needs_absence(self, node: ast.AST, path: str) -> bool:
        """Whether it runs only after a test or a failed read has shown that the file is missing."""
        for inner, outer in self._nested(node):
            match outer:
                case ast.If(test, body) if inner is not test:
                    if self._means_present(test, path) is (inner not in body):
                        return True
                case ast.Try(body) if isinstance(inner, ast.ExceptHandler):
                    names = (one for statement in body for one in walk(statement) if isinstance(one, ast.expr))
                    if any(path in self._code.patterns(one) for one in names):
                        return True
        return any(
            isinstance(one, ast.If) and isinstance(one.body[-1], ast.Return) and self._means_present(one.test, path)
            for one in self._statements_before(node)
        )

    def _means_present(self, test: ast.expr, path: str) -> bool | None:
        """True for `exists(path)`, False for its negation, and None for any other test, such as
        `overwrite or not exists(path)`."""
        match test:
            case ast.UnaryOp(ast.Not(), operand):
                return None if (is_present := self._means_present(operand, path)) is None else not is_present
            case ast.BoolOp(operator, values):
                meanings = (self._means_present(one, path) for one in values)
                meaning = next((one for one in meanings if one is not None), None)
                is_of_files = all(re.search(_OF_A_FILE, ast.unparse(one)) for one in values)
                return meaning if is_of_files or meaning is isinstance(operator, ast.Or) else None
            case ast.Call(ast.Attribute(owner) as method, arguments) if re.fullmatch(_TESTS_FOR_FILE, dotted(method)):
                return path in self._code.patterns(arguments[0] if arguments else owner) or None
        return None

    def _follows(
        self, node: ast.AST, calls: Collection[ast.Call], calls_in: Callable[[ast.AST], Iterator[ast.Call]]
    ) -> bool:
        """Whether its function has made one of these calls before."""
        pending, seen = list[ast.AST](self._statements_before(node)), set[str]()
        for statement in pending:  # grows during the loop
            if _is_in_both_branches(statement, calls):
                return True
            for call in calls_in(statement):
                if call in calls:
                    return True
                if (name := dotted(call.func).rpartition(".")[2]) not in seen and call not in self._of_libraries:
                    seen.add(name)
                    pending += (one for function in self._functions[name] for one in _until_return(function))
        return False

    def _statements_before(self, node: ast.AST) -> Iterator[ast.stmt]:
        """The earlier ones of each block around it, within its function."""
        for inner, outer in self._nested(node):
            for _, block in ast.iter_fields(outer):
                if isinstance(inner, ast.stmt) and isinstance(block, list) and inner in block:
                    yield from block[: block.index(inner)]

    def _nested(self, node: ast.AST) -> Iterator[tuple[ast.AST, ast.AST]]:
        """It and the nodes around it, each with its parent, up to its function."""
        for outer in self._above(node):
            yield node, outer
            if isinstance(outer, Function):
                return
            node = outer

    def _above(self, node: ast.AST) -> Iterator[ast.AST]:
        while node in self._parents:
            node = self._parents[node]
            yield node

    def _name_of(self, function: ast.FunctionDef | ast.AsyncFunctionDef) -> str:
        """The one by which it is called."""
        owner = self._parents[function]
        return owner.name if function.name == "__init__" and isinstance(owner, ast.ClassDef) else function.name

    def _is_called(self, use: ast.expr) -> bool:
        return isinstance(parent := self._parents[use], ast.Call) and parent.func is use

    @cached_property
    def _parents(self) -> dict[ast.AST, ast.AST]:
        return {child: node for node in self._code.nodes for child in ast.iter_child_nodes(node)}

    @cached_property
    def _functions(self) -> dict[str, list[ast.FunctionDef | ast.AsyncFunctionDef]]:
        functions = defaultdict(list)
        for node in self._code.nodes:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                functions[self._name_of(node)].append(node)
        return functions

    @cached_property
    def _uses(self) -> dict[str, list[ast.expr]]:
        """By a function's name: its calls, and where it is passed on, as to a router."""
        uses = defaultdict[str, list[ast.expr]](list)
        for node in self._code.nodes:
            if isinstance(node, ast.Call):
                passed = [*node.args, *(one.value for one in node.keywords)]
                for use in passed if node in self._of_libraries else [node.func, *passed]:
                    uses[dotted(use).rpartition(".")[2]].append(use)
            elif isinstance(node, ast.Dict):
                for use in node.values:
                    uses[dotted(use).rpartition(".")[2]].append(use)
        return uses

    @cached_property
    def _of_libraries(self) -> set[ast.Call]:
        """The calls whose names an app often gives to its own functions too."""
        return {call.node for call in self._code.calls(r"(pickle|json|joblib|numpy|torch)\.\w+")}


def _is_entry_point(function: ast.FunctionDef | ast.AsyncFunctionDef) -> bool:
    is_decorated = any(not re.fullmatch(_PLAIN_DECORATORS, ast.unparse(one)) for one in function.decorator_list)
    return is_decorated or bool(_CALLED_BY_SERVERS.fullmatch(function.name))


def _until_return(function: ast.FunctionDef | ast.AsyncFunctionDef) -> Iterator[ast.stmt]:
    """Its statements, up to the first that may return."""
    for statement in function.body:
        yield statement
        if any(isinstance(node, ast.Return) for node in walk(statement)):
            return


def _is_in_both_branches(node: ast.AST, calls: Collection[ast.Call]) -> bool:
    blocks = (node.body, node.orelse) if isinstance(node, ast.If) else ([],)
    return all(any(call in calls for one in block for call in _sure_calls(one)) for block in blocks)


def _all_calls(node: ast.AST) -> Iterator[ast.Call]:
    """Of a statement, unless it only defines something."""
    nodes = () if isinstance(node, ast.ClassDef | Function) else walk(node)
    return (one for one in nodes if isinstance(one, ast.Call))


def _sure_calls(node: ast.AST) -> Iterator[ast.Call]:
    """The calls of a statement that depend on no condition."""
    if isinstance(node, ast.Call):
        yield node
    if not isinstance(node, ast.If | ast.IfExp | ast.Match | ast.ExceptHandler | ast.ClassDef | Function):
        for child in ast.iter_child_nodes(node):
            yield from _sure_calls(child)
