# The paths that Python code builds, as far as its syntax trees tell. Nothing is run.
#
# Rule 1: an expression stands for the strings that it may be, as glob patterns: "*" is an unknown
#         part, and "." the model's folder.
# Rule 2: a variable has every value that is ever assigned or passed to it. Globals, attributes and
#         keys of one name are one variable, also across modules.
from __future__ import annotations

import ast
import posixpath
import re
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import chain, islice, product
from typing import Final, TypeVar

from idunno.models.kinds.assignments import Assignments, parameters
from idunno.models.kinds.module_index import Function, index_of
from idunno.models.kinds.syntax_trees import per_node, walk

UNKNOWN: Final = "*"
VALUES_MAX: Final = 256
"""Of one expression. Each join multiplies their number."""
LENGTH_MAX: Final = 1024
DEPTH_MAX: Final = 60
"""Of expressions and variables that refer to each other; far from Python's limit on recursion."""
_OPENS: Final = re.compile(
    r"(?!urlopen|loads$|read_sql)(\w*open|open_\w+|load\w*|\w+_(load|checkpoint)|(im)?read|(read|scan)_\w+)"
    r"|\w*from_?(pretrained|file|disk|dir|path|txt)\w*"
    r"|\w*(Path|Model|Transformer|Encoder|Tokenizer|Translator|Loader|Reader|Session|SMLayer|Dataset|Folder|File)"
    r"|(list|scan|ch|is|addsite|iter)dir|isfile|exists|stat|walk|[ir]?glob|copytree|abspath|realpath|normpath|dataset"
)
"""Functions and classes whose first argument is a path."""
_PATH_NAME: Final = re.compile(r"(?i)(?!record_path|xpath|\w*profile)\w*(path|dir|directory|folder|file(name)?|uri)s?")
_PATH_KEYWORD: Final = re.compile(rf"{_PATH_NAME.pattern}|model|tokenizer|root")
_SEARCH_PATH: Final = ("append", "insert", "extend")
_JOINS: Final = ("Path", "PurePath", "PosixPath", "PurePosixPath", "pjoin", "path_join")
_KEEPS_ARGUMENT: Final = (
    *("str", "fspath", "abspath", "realpath", "normpath", "expanduser", "glob", "iglob"),
    *("list", "tuple", "set", "sorted", "reversed", "next", "iter", "min", "max", "enumerate", "zip"),
)
_KEEPS_RECEIVER: Final = ("resolve", "absolute", "expanduser", "as_posix", "strip", "rstrip", "values", "items")
_LOOKUPS: Final = ("get", "pop", "getenv", "setdefault")
_ELSEWHERE: Final = ("home", "gettempdir", "mkdtemp", "TemporaryDirectory")
_BUILDS_PATH: Final = {
    *("join", "joinpath", "rglob", "with_name", "with_suffix", "dirname", "format", "field", "Field"),
    *("cwd", "getcwd", "listdir", *_JOINS, *_KEEPS_ARGUMENT, *_KEEPS_RECEIVER, *_LOOKUPS, *_ELSEWHERE),
}
"""The functions that `_result` knows."""
_READS_NOTHING: Final = ("print", "debug", "info", "warning", "chdir", "dump", "startswith", "replace", *_SEARCH_PATH)
_UNKNOWNS: Final = re.compile(r"\*\*+")
_PLACEHOLDER: Final = re.compile(r"\{[^{}]*\}|%[\d.]*[sd]")

K = TypeVar("K", bound=Hashable)


class _Values(list[str]):
    """Distinct patterns within the limits. Expressions share them, so they never change."""


_ONLY_UNKNOWN: Final = _Values([UNKNOWN])


class CodePaths:
    """The paths in some modules, which are given by their names in the model's folder."""

    def __init__(self, modules: Mapping[str, ast.Module]) -> None:
        indexes = {name: index_of(tree) for name, tree in modules.items()}
        self._trees = list(modules.values())
        self._module = {node: name for name, index in indexes.items() for node in index.own_paths}
        self._owners = {"self", "cls", *(posixpath.basename(name).removesuffix(".py") for name in modules)}
        self._functions: dict[str, list[Function]] = defaultdict(list)
        self._scope: dict[ast.AST, Function] = {}
        self._known: dict[ast.expr, list[str]] = {}
        self._settled: dict[Hashable, list[str]] = {}
        self._calls = [call for index in indexes.values() for call in index.calls]
        self._depth = 0
        for tree in self._trees:
            self._scope |= index_of(tree).scopes
            for name, function in _definitions(tree):
                self._functions[name].append(function)
        self._assigned = Assignments(self._functions)
        for index in indexes.values():
            for node in index.bindings:
                self._record(node)
        for index in indexes.values():
            for loop in index.loops:
                self._record_loop(loop.target, loop.iter)

    def certain(self) -> set[str]:
        """What the code joins as a path, or passes to a function that takes one."""
        return set(self._certain)

    def passed(self) -> set[str]:
        """What the code gives to any library, which may read it."""
        return set(self._passed)

    @cached_property
    def _certain(self) -> set[str]:
        found = [node for tree in self._trees for node in _divisions(tree)]
        for call in self._calls:
            name = _name(call.func)
            if _is_join(call) or name in ("joinpath", "with_name", "glob", "rglob"):
                found.append(call)
            elif name in _SEARCH_PATH and _name(_receiver(call)) == "path":
                found += call.args
            elif not self._is_own(call) and name != "dict":
                found += call.args[:1] if _OPENS.fullmatch(name) else call.args[1:2] if name == "pipeline" else []
                if name[:1].isupper() or name == "connect":  # as in Tagger(MODEL_DIR)
                    found += [one for one in call.args if _PATH_NAME.fullmatch(_name(one))]
                found += [one.value for one in call.keywords if _PATH_KEYWORD.fullmatch(one.arg or "")]
        return self._all_values(found)

    @cached_property
    def _passed(self) -> set[str]:
        found: list[ast.expr] = []
        for call, given in chain.from_iterable(map(_readable_arguments, self._trees)):
            if not (self._is_own(call) or self._result(call)):
                found += given
        return self._all_values(found)

    def words(self) -> set[str]:
        """The string literals, except for docstrings and keys."""
        return set[str]().union(*map(_words, self._trees))

    def values(self, node: ast.expr) -> list[str]:
        """The strings that an expression of these modules may be (rule 1)."""
        return list(self._values(node))

    def _is_own(self, call: ast.Call) -> bool:
        """Whether it calls a function of these modules. A `load` is usually a library's."""
        if (name := _name(call.func)) not in self._functions or name == "load":
            return False
        return isinstance(call.func, ast.Name) or _name(_receiver(call)) in self._owners

    def _is_entry_point(self, function: str) -> bool:
        """Whether idunno calls it, with the model's folder."""
        return function == "load"

    def _record(self, node: ast.AST) -> None:
        match node:
            case ast.Call():
                self._record_arguments(node)
            case ast.Assign():
                for target in node.targets:
                    self._assign(target, node.value)
            case ast.AnnAssign() | ast.NamedExpr() if node.value is not None:
                self._assign(node.target, node.value)
            case ast.AugAssign():
                before = ast.Tuple(self._assigned.of((self._scope.get(node.target), _name(node.target))))
                self._assign(node.target, ast.BinOp(before, node.op, node.value))
            case ast.withitem() if node.optional_vars is not None:
                self._assign(node.optional_vars, node.context_expr)
            case ast.alias() if node.asname:
                self._assign(ast.Name(node.asname), ast.Name(node.name))
            case ast.Dict():
                for key, value in zip(node.keys, node.values, strict=True):
                    self._assign(ast.Name(_literal(key)), value)
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                self._record_defaults(node)

    def _record_loop(self, target: ast.expr, over: ast.expr) -> None:
        method = _name(over.func) if isinstance(over, ast.Call) else ""
        source = _receiver(over) if isinstance(over, ast.Call) and method in ("keys", "items") else over
        items: list[ast.expr] = []
        for one in self._assigned.of((self._scope.get(source), _name(source))) or [source]:
            if isinstance(one, ast.Dict):
                pairs = [[key, value] for key, value in zip(one.keys, one.values, strict=True) if key]
                items += [ast.Tuple(pair) if method == "items" else pair[0] for pair in pairs]
            elif isinstance(one, ast.Call) and _name(one.func) in ("zip", "enumerate"):
                items.append(ast.Tuple(one.args if _name(one.func) == "zip" else [ast.Constant(0), *one.args[:1]]))
            else:
                items += one.elts if isinstance(one, ast.List | ast.Tuple) else [one]
        for item in items[:VALUES_MAX]:
            self._assign(target, item)

    def _record_defaults(self, function: ast.FunctionDef | ast.AsyncFunctionDef) -> None:
        names, arguments = parameters(function), function.args
        defaults = [
            *zip(reversed(names), reversed(arguments.defaults), strict=False),
            *zip((one.arg for one in arguments.kwonlyargs), arguments.kw_defaults, strict=True),
        ]
        if self._is_entry_point(function.name) and names and function.col_offset == 0:
            defaults.append((names[0], ast.Constant(".")))
        for name, value in defaults:
            if value is not None:
                self._assigned.add((function, name), value)

    def _record_arguments(self, call: ast.Call) -> None:
        called = _name(call.func)
        if call.keywords and (called == "dict" or called.istitle() or called.endswith(("Config", "Namespace"))):
            for keyword in call.keywords:
                self._assign(ast.Name(keyword.arg or ""), keyword.value)
        if called in self._functions and not self._is_entry_point(called):
            self._assigned.add_arguments(called, call)

    def _assign(self, target: ast.expr, value: ast.expr) -> None:
        if isinstance(target, ast.Tuple | ast.List):
            parts = value.elts if isinstance(value, ast.Tuple | ast.List) else []
            for at, one in enumerate(target.elts):
                self._assign(one, parts[at] if len(parts) == len(target.elts) else value)
        elif name := _name(target):
            self._assigned.add((self._scope.get(target), name), value)

    def _all_values(self, expressions: Iterable[ast.expr]) -> set[str]:
        lists = {id(values): values for values in map(self._values, expressions)}  # a variable's uses share one
        return set[str]().union(*lists.values())

    def _union(self, expressions: Iterable[ast.expr]) -> list[str]:
        return _merged([self._known.get(one) or self._values(one) for one in expressions])

    def _shared_union(self, key: K, expressions_of: Callable[[K], list[ast.expr]]) -> list[str]:
        """The values of a variable or a function, which all of its uses share."""
        if key in self._settled:
            return self._settled[key]
        expressions = expressions_of(key)
        values = self._union(expressions)
        if all(map(self._known.get, expressions)):  # none is being evaluated, or was too deep
            self._settled[key] = values
        return values

    def _values(self, node: ast.expr) -> list[str]:
        if node not in self._known and self._depth < DEPTH_MAX:
            self._known[node] = []  # as in `path = path / "a"`
            self._depth += 1
            self._known[node] = _normal(self._evaluate(node)) or _ONLY_UNKNOWN
            self._depth -= 1
        return self._known.get(node, _ONLY_UNKNOWN)

    def _evaluate(self, node: ast.expr) -> Iterable[str]:
        match node:
            case ast.Name():
                return [f"./{self._module.get(node, UNKNOWN)}"] if node.id == "__file__" else self._of_variable(node)
            case ast.Constant():
                return [node.value] if isinstance(node.value, str) else []
            case ast.Call():
                return self._result(node) or self._shared_union(_name(node.func), self._returned_by)
            case ast.Attribute() if node.attr not in ("sep", "parent", "parents", "value"):
                return self._of_variable(node)
            case ast.Attribute(attr="sep"):
                return ["/"]
            case ast.Attribute(path, "parent") | ast.Subscript(ast.Attribute(path, "parents"), ast.Constant(0)):
                return (".." if one in (".", "..") else posixpath.dirname(one) for one in self._values(path))
            case ast.Attribute(attr="parents"):
                return ["."]
            case ast.Attribute(attr="value") | ast.FormattedValue() | ast.Starred() | ast.NamedExpr():
                return self._values(node.value)
            case ast.Subscript() if not _name(node):
                return self._values(node.value)
            case ast.Subscript():
                values = self._of_variable(node)
                is_environment = _name(node.value) in ("environ", "os")
                return values or ([f"/{UNKNOWN}"] if is_environment else [])
            case ast.BinOp(op=ast.Div()) if _literal(node.right) or not isinstance(node.right, ast.Constant):
                return self._combined(_joined, [node.left, node.right])
            case ast.BinOp(op=ast.Add()):
                return self._combined("".join, [node.left, node.right])
            case ast.BinOp(op=ast.Mod()):
                parts = node.right.elts if isinstance(node.right, ast.Tuple) else [node.right]
                return self._combined(_formatted, [node.left, *parts])
            case ast.JoinedStr():
                return self._combined("".join, node.values)
            case ast.IfExp():
                return self._union([node.body, node.orelse])
            case ast.BoolOp() | ast.Dict():
                return self._union(node.values)
            case ast.List() | ast.Tuple() | ast.Set():
                return self._union(node.elts)
            case ast.ListComp() | ast.GeneratorExp() | ast.SetComp():
                return self._values(node.elt)
        return []

    def _of_variable(self, node: ast.expr) -> list[str]:
        return self._shared_union((self._scope.get(node), _name(node)), self._assigned.of)

    def _returned_by(self, name: str) -> list[ast.expr]:
        return [value for function in self._functions.get(name, ()) for value in _returned(function)]

    def _result(self, call: ast.Call) -> list[str]:
        """Of a function that only builds or picks a path; [] for any other."""
        if (name := _name(call.func)) not in _BUILDS_PATH:
            return []
        receiver, arguments = _receiver(call), call.args
        if _is_join(call):
            return self._combined(_joined, arguments)
        match name, arguments:
            case "join", [ast.List(elts=parts) | ast.Tuple(elts=parts)]:
                return self._combined(lambda texts: texts[0].join(texts[1:]), [receiver, *parts])
            case "joinpath" | "glob" | "rglob", _ if _name(receiver) != "glob":
                return self._combined(_joined, [receiver, *arguments])
            case "with_name", [other]:
                return self._combined(_joined, [ast.Attribute(receiver, "parent"), other])
            case "with_suffix", [suffix]:
                return self._combined(lambda texts: posixpath.splitext(texts[0])[0] + texts[1], [receiver, suffix])
            case "dirname", [path]:
                return self._values(ast.Attribute(path, "parent"))
            case "format", _:
                return self._combined(_formatted, [receiver, *arguments, *(one.value for one in call.keywords)])
            case "field" | "Field", _:
                return self._union([*arguments, *(one.value for one in call.keywords if one.arg == "default")])
            case "cwd" | "getcwd" | "listdir", []:
                return ["."]
            case _, [key, *default] if name in _LOOKUPS:
                return self._union([ast.Subscript(receiver, key), *default])
            case _, [_, *_] if name in _KEEPS_ARGUMENT:
                return self._union(arguments)
        return self._values(receiver) if name in _KEEPS_RECEIVER else [f"/{UNKNOWN}"] if name in _ELSEWHERE else []

    def _combined(self, how: Callable[[Sequence[str]], str], parts: Sequence[ast.expr]) -> list[str]:
        return list(map(how, islice(product(*map(self._values, parts)), VALUES_MAX)))


def _normal(texts: Iterable[str]) -> _Values:
    if isinstance(texts, _Values):
        return texts
    short = [_UNKNOWNS.sub(UNKNOWN, one) if "**" in one else one for one in texts if len(one) <= LENGTH_MAX]
    return _Values(islice(dict.fromkeys(short), VALUES_MAX))


def _merged(lists: list[list[str]]) -> list[str]:
    """The first VALUES_MAX distinct values of some expressions."""
    if len(lists) == 1 or (lists and len(lists[0]) == VALUES_MAX):
        return lists[0]
    merged: dict[str, None] = {}
    for values in {id(one): one for one in lists}.values():
        merged |= dict.fromkeys(values)
        if len(merged) >= VALUES_MAX:
            break
    return _Values(islice(merged, VALUES_MAX))


@per_node
def _definitions(tree: ast.Module) -> list[tuple[str, Function]]:
    """Each function, with the name that calls it."""
    found: list[tuple[str, Function]] = []
    for node in index_of(tree).of_types(ast.ClassDef, ast.Assign, ast.FunctionDef, ast.AsyncFunctionDef):
        if isinstance(node, ast.ClassDef):
            methods = (one for one in node.body if isinstance(one, ast.FunctionDef))
            found += [(node.name, one) for one in methods if one.name == "__init__"]
        elif isinstance(node, ast.Assign) and isinstance(node.value, ast.Lambda):
            found.append((_name(node.targets[0]), node.value))
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            found.append((node.name, node))
    return found


@per_node
def _readable_arguments(tree: ast.Module) -> list[tuple[ast.Call, list[ast.expr]]]:
    """The calls that may read a file, each with the expressions that may name it."""
    found = []
    for call in index_of(tree).calls:
        if (name := _name(call.func)) not in _READS_NOTHING:
            given = [_receiver(call), *call.args, *(one.value for one in call.keywords)]
            found.append((call, [one for one in given if _literal(one) != "." or _OPENS.fullmatch(name)]))
    return found


@per_node
def _divisions(tree: ast.Module) -> list[ast.expr]:
    nodes: list[ast.BinOp | ast.AugAssign] = index_of(tree).of_types(ast.BinOp, ast.AugAssign)
    return [one if isinstance(one, ast.BinOp) else one.target for one in nodes if isinstance(one.op, ast.Div)]


@per_node
def _words(tree: ast.Module) -> set[str]:
    index = index_of(tree)
    others: set[ast.AST | None] = {node.value for node in index.of_types(ast.Expr)}
    others.update(node.slice for node in index.of_types(ast.Subscript))
    others.update(key for node in index.of_types(ast.Dict) for key in node.keys)
    others.update(call.args[0] for call in index.calls if call.args and _name(call.func) in _LOOKUPS)
    return {text for node in index.of_types(ast.Constant) if node not in others and (text := _literal(node))}


@per_node
def imports(tree: ast.Module) -> list[str]:
    """What may be modules that the code imports, with slashes for dots."""
    found: list[str] = []
    for node in index_of(tree).of_types(ast.Import, ast.ImportFrom, ast.Call):
        match node:
            case ast.Call():
                if node.args and _name(node.func) in ("import_module", "__import__", "files"):
                    found.append(_literal(node.args[0]).replace(".", "/"))
            case ast.Import():
                found += [one.name.replace(".", "/") for one in node.names]
            case ast.ImportFrom():
                found += [posixpath.join((node.module or "").replace(".", "/"), one.name) for one in node.names]
    return found


def _name(node: ast.expr) -> str:
    """The `a` of `a`, `x.a` and `x["a"]`; "" for other expressions."""
    if type(node) is ast.Name:  # `match` takes several times as long
        return node.id
    if type(node) is ast.Attribute:
        return node.attr
    return _literal(node.slice) if type(node) is ast.Subscript else ""


def _literal(node: ast.AST | None) -> str:
    return node.value if type(node) is ast.Constant and isinstance(node.value, str) else ""


def _receiver(call: ast.Call) -> ast.expr:
    return call.func.value if isinstance(call.func, ast.Attribute) else call.func


def _is_join(call: ast.Call) -> bool:
    """Strings and DataFrames have a `join` too."""
    name, receiver = _name(call.func), _name(_receiver(call))
    return name in _JOINS or (name == "join" and (receiver in ("osp", "op", "join") or receiver.endswith("path")))


@per_node
def _returned(function: Function) -> list[ast.expr]:
    if isinstance(function, ast.Lambda):
        return [function.body]
    return [node.value for node in walk(function) if type(node) is ast.Return and node.value is not None]


def _joined(parts: Sequence[str]) -> str:
    return posixpath.join(*parts) if parts else "."


def _formatted(parts: Sequence[str]) -> str:
    arguments = iter(parts[1:])
    return _PLACEHOLDER.sub(lambda _: next(arguments, UNKNOWN), parts[0])
