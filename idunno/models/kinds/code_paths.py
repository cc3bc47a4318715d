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
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice, product
from typing import Final, TypeAlias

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
_READS_NOTHING: Final = ("print", "debug", "info", "warning", "chdir", "dump", "startswith", "replace", *_SEARCH_PATH)
_PLACEHOLDER: Final = re.compile(r"\{[^{}]*\}|%[\d.]*[sd]")

Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda


class CodePaths:
    """The paths in some modules, which are given by their names in the model's folder."""

    def __init__(self, modules: Mapping[str, ast.Module]) -> None:
        self._module = {node: name for name, tree in modules.items() for node in nodes(tree)}
        self._owners = {"self", "cls", *(posixpath.basename(name).removesuffix(".py") for name in modules)}
        self._functions: dict[str, list[Function]] = defaultdict(list)
        self._scope: dict[ast.AST, Function] = {}
        self._assigned: dict[tuple[Function | None, str], list[ast.expr]] = defaultdict(list)
        self._known: dict[ast.expr, list[str]] = {}
        self._calls = [node for node in self._module if isinstance(node, ast.Call)]
        self._depth = 0
        for node in self._module:
            self._define(node)
        for node in self._module:
            self._record(node)
        for node in self._module:
            if isinstance(node, ast.For | ast.comprehension):
                self._record_loop(node.target, node.iter)

    def certain(self) -> set[str]:
        """What the code joins as a path, or passes to a function that takes one."""
        found: list[ast.expr] = []
        for node in self._module:
            if isinstance(node, ast.BinOp | ast.AugAssign) and isinstance(node.op, ast.Div):
                found.append(node if isinstance(node, ast.BinOp) else node.target)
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
        return set(self._union(found))

    def passed(self) -> set[str]:
        """What the code gives to any library, which may read it."""
        found: list[ast.expr] = []
        for call in self._calls:
            if not (self._is_own(call) or _name(call.func) in _READS_NOTHING or self._result(call)):
                given = [_receiver(call), *call.args, *(one.value for one in call.keywords)]
                found += [one for one in given if _literal(one) != "." or _OPENS.fullmatch(_name(call.func))]
        return set(self._union(found))

    def words(self) -> set[str]:
        """The string literals, except for docstrings and keys."""
        others: set[ast.AST | None] = set()
        for node in self._module:
            match node:
                case ast.Expr(value=other) | ast.Subscript(slice=other):
                    others.add(other)
                case ast.Call(args=[other, *_]) if _name(node.func) in _LOOKUPS:
                    others.add(other)
                case ast.Dict():
                    others.update(node.keys)
        return {text for node in self._module if node not in others and (text := _literal(node))}

    def values(self, node: ast.expr) -> list[str]:
        """The strings that an expression of these modules may be (rule 1)."""
        return self._values(node)

    def _is_own(self, call: ast.Call) -> bool:
        """Whether it calls a function of these modules. A `load` is usually a library's."""
        is_direct = isinstance(call.func, ast.Name) or _name(_receiver(call)) in self._owners
        return is_direct and _name(call.func) in self._functions and _name(call.func) != "load"

    def _is_entry_point(self, function: str) -> bool:
        """Whether idunno calls it, with the model's folder."""
        return function == "load"

    def _define(self, node: ast.AST) -> None:
        """Outer functions come first, so the innermost one that has a variable keeps it."""
        if isinstance(node, ast.ClassDef):
            for method in node.body:
                if isinstance(method, ast.FunctionDef) and method.name == "__init__":
                    self._functions[node.name].append(method)
        elif isinstance(node, ast.Assign) and isinstance(node.value, ast.Lambda):
            self._functions[_name(node.targets[0])].append(node.value)
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            self._functions[node.name].append(node)
        if isinstance(node, Function):
            inside = list(ast.walk(node))
            own = {one.id for one in inside if isinstance(one, ast.Name) and isinstance(one.ctx, ast.Store)}
            own |= {one.arg for one in inside if isinstance(one, ast.arg)}
            own -= {name for one in inside if isinstance(one, ast.Global | ast.Nonlocal) for name in one.names}
            self._scope |= {one: node for one in inside if isinstance(one, ast.Name) and one.id in own}

    def _record(self, node: ast.AST) -> None:
        match node:
            case ast.Assign():
                for target in node.targets:
                    self._assign(target, node.value)
            case ast.AnnAssign() | ast.NamedExpr() if node.value is not None:
                self._assign(node.target, node.value)
            case ast.AugAssign():
                before = ast.Tuple(list(self._assigned[self._scope.get(node.target), _name(node.target)]))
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
            case ast.Call():
                self._record_arguments(node)

    def _record_loop(self, target: ast.expr, over: ast.expr) -> None:
        method = _name(over.func) if isinstance(over, ast.Call) else ""
        source = _receiver(over) if isinstance(over, ast.Call) and method in ("keys", "items") else over
        items: list[ast.expr] = []
        for one in self._assigned.get((self._scope.get(source), _name(source))) or [source]:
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
        names, arguments = _parameters(function), function.args
        defaults = [
            *zip(reversed(names), reversed(arguments.defaults), strict=False),
            *zip((one.arg for one in arguments.kwonlyargs), arguments.kw_defaults, strict=True),
        ]
        if self._is_entry_point(function.name) and names and function.col_offset == 0:
            defaults.append((names[0], ast.Constant(".")))
        for name, value in defaults:
            self._assigned[function, name] += filter(None, [value])

    def _record_arguments(self, call: ast.Call) -> None:
        called, keywords = _name(call.func), [(one.arg or "", one.value) for one in call.keywords]
        if called == "dict" or called.istitle() or called.endswith(("Config", "Namespace")):
            for name, value in keywords:
                self._assign(ast.Name(name), value)
        for function in () if self._is_entry_point(called) else self._functions.get(called, ()):
            names = _parameters(function)
            names += [function.args.vararg.arg] if function.args.vararg else []
            for name, value in (*zip(names, call.args, strict=False), *keywords):
                self._assigned[function, name].append(value)

    def _assign(self, target: ast.expr, value: ast.expr) -> None:
        if isinstance(target, ast.Tuple | ast.List):
            parts = value.elts if isinstance(value, ast.Tuple | ast.List) else []
            for at, one in enumerate(target.elts):
                self._assign(one, parts[at] if len(parts) == len(target.elts) else value)
        elif name := _name(target):
            self._assigned[self._scope.get(target), name].append(value)

    def _union(self, expressions: Iterable[ast.expr]) -> list[str]:
        return [value for one in expressions for value in self._values(one)]

    def _values(self, node: ast.expr) -> list[str]:
        if node not in self._known and self._depth < DEPTH_MAX:
            self._known[node] = []  # as in `path = path / "a"`
            self._depth += 1
            values = (re.sub(r"\*+", UNKNOWN, one) for one in self._evaluate(node) if len(one) <= LENGTH_MAX)
            self._known[node] = list(dict.fromkeys(values))[:VALUES_MAX] or [UNKNOWN]
            self._depth -= 1
        return self._known.get(node, [UNKNOWN])

    def _evaluate(self, node: ast.expr) -> Iterable[str]:
        match node:
            case ast.Constant(value=str(text)):
                return [text]
            case ast.Name(id="__file__"):
                return [f"./{self._module.get(node, UNKNOWN)}"]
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
            case ast.Name() | ast.Attribute() | ast.Subscript():
                values = self._union(self._assigned.get((self._scope.get(node), _name(node)), ()))
                is_environment = isinstance(node, ast.Subscript) and _name(node.value) in ("environ", "os")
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
            case ast.Call():
                functions = self._functions.get(_name(node.func), ())
                return self._result(node) or self._union(value for one in functions for value in _returned(one))
        return []

    def _result(self, call: ast.Call) -> list[str]:
        """Of a function that only builds or picks a path; [] for any other."""
        name, receiver, arguments = _name(call.func), _receiver(call), call.args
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


def nodes(tree: ast.Module) -> Iterator[ast.AST]:
    """Those of an imported module, so without the body of `if __name__ == "__main__"`."""
    for statement in tree.body:
        match statement:
            case ast.If(test=ast.Compare(ast.Name("__name__"), [ast.Eq()], [ast.Constant("__main__")])):
                yield from (node for one in statement.orelse for node in ast.walk(one))
            case _:
                yield from ast.walk(statement)


def imports(tree: ast.Module) -> Iterator[str]:
    """What may be modules that the code imports, with slashes for dots."""
    for node in nodes(tree):
        match node:
            case ast.Import():
                yield from (one.name.replace(".", "/") for one in node.names)
            case ast.ImportFrom():
                yield from (posixpath.join((node.module or "").replace(".", "/"), one.name) for one in node.names)
            case ast.Call(args=[first, *_]) if _name(node.func) in ("import_module", "__import__", "files"):
                yield _literal(first).replace(".", "/")


def _name(node: ast.expr) -> str:
    """The `a` of `a`, `x.a` and `x["a"]`; "" for other expressions."""
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name
        case ast.Subscript():
            return _literal(node.slice)
    return ""


def _literal(node: ast.AST | None) -> str:
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def _receiver(call: ast.Call) -> ast.expr:
    return call.func.value if isinstance(call.func, ast.Attribute) else call.func


def _is_join(call: ast.Call) -> bool:
    """Strings and DataFrames have a `join` too."""
    name, receiver = _name(call.func), _name(_receiver(call))
    return name in _JOINS or (name == "join" and (receiver in ("osp", "op", "join") or receiver.endswith("path")))


def _parameters(function: Function) -> list[str]:
    return [one.arg for one in (*function.args.posonlyargs, *function.args.args) if one.arg not in ("self", "cls")]


def _returned(function: Function) -> list[ast.expr]:
    if isinstance(function, ast.Lambda):
        return [function.body]
    return [node.value for node in ast.walk(function) if isinstance(node, ast.Return) and node.value is not None]


def _joined(parts: Sequence[str]) -> str:
    return posixpath.join(*parts) if parts else "."


def _formatted(parts: Sequence[str]) -> str:
    arguments = iter(parts[1:])
    return _PLACEHOLDER.sub(lambda _: next(arguments, UNKNOWN), parts[0])
