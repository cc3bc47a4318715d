"""What Python code says about a start: a script's run call, and gunicorn's configuration."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Mapping
from typing import Final, TypeGuard

from idunno.models.kinds.syntax_trees import nodes_of, per_node, walk
from idunno.planner.starts.servers import Option

_SERVERS: Final = re.compile(
    r"uvicorn(\.\w+)?\.(run|Config)|waitress[.\w]*\.(serve|create_server)|bottle\.run|hypercorn\.asyncio\.serve|gevent\.pywsgi\.WSGIServer"
    r"|werkzeug(\.serving)?\.run_simple|wsgiref\.simple_server\.make_server"
)
"""The calls that runtimes/web/run_calls.py takes an app from, besides an app's own `run`."""
_STARTERS: Final = {"run", "run_task", "Config", "serve", "create_server", "WSGIServer", "run_simple", "make_server"}
"""The last names of those calls."""
_OF_THE_CALL: Final = ("debug", "threads", "threaded", "server", "plugins", "config", "load_dotenv", "shutdown_trigger")
"""The arguments of a run call that take effect when it runs."""


def main_block(tree: ast.Module) -> list[ast.stmt]:
    """The statements that run only if the module is `__main__`."""
    return [statement for one in tree.body if is_main_test(one) for statement in one.body]


def is_main_test(node: ast.AST) -> TypeGuard[ast.If]:
    test = ast.unparse(node.test) if isinstance(node, ast.If) else ""
    return "__name__" in test and "'__main__'" in test and "!=" not in test


def server_calls(tree: ast.Module, scope: ast.AST, app_names: set[str]) -> Iterator[ast.Call]:
    """The calls in `scope` that start a server. `app_names`: of apps with a `run` method, and of
    their factories."""
    origins = _origins(tree)
    for call in nodes_of(scope, ast.Call):
        # A thread's target is called too.
        for function in (call.func, *(one.value for one in call.keywords if one.arg == "target")):
            if isinstance(function, ast.Attribute) and function.attr not in _STARTERS:
                continue
            first, dot, rest = _text_of(function).partition(".")
            name = origins.get(first, first if dot else f"{origins.get('*')}.{first}") + dot + rest
            if _SERVERS.fullmatch(name) or _is_own_run(function, call, app_names):
                yield call if function is call.func else ast.Call(function, [], [])


def _text_of(node: ast.expr) -> str:
    return node.id if isinstance(node, ast.Name) else ast.unparse(node)


def _is_own_run(function: ast.expr, call: ast.Call, app_names: set[str]) -> bool:
    if not (app_names and isinstance(function, ast.Attribute) and function.attr in ("run", "run_task")):
        return False
    has_address = any(one.arg in ("host", "port") for one in call.keywords)
    return has_address or bool(app_names & names_in(function.value))


def call_options(source: str, tree: ast.Module, call: ast.Call, env: Mapping[str, str]) -> Iterator[Option]:
    values: dict[str, str] = {}
    for node in walk(tree):
        match node:
            case ast.Assign([ast.Name(name)], value):
                values[name] = name if name in values else _value(value, values, env)  # only if set once
    for keyword in call.keywords:
        if keyword.arg not in _OF_THE_CALL:
            yield Option(source, keyword.arg or "", _value(keyword.value, values, env), ast.unparse(keyword))


def gunicorn_options(source: str, tree: ast.Module, env: Mapping[str, str]) -> Iterator[Option]:
    """The settings of a configuration file. Its hooks and other code are options without a name."""
    values: dict[str, str] = {}
    read = {one.id for one in walk(tree) if isinstance(one, ast.Name) and isinstance(one.ctx, ast.Load)}
    for statement in tree.body:
        text = ast.unparse(statement).partition("\n")[0].removesuffix(":")
        match statement:
            case ast.Import() | ast.ImportFrom() | ast.Expr(ast.Constant()):
                continue
            case ast.Assign([ast.Name("raw_env")], ast.List(items) | ast.Tuple(items)):
                yield from (Option(source, "env", _value(one, values, env), text) for one in items)
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                values[name] = _value(value, values, env)
                is_helper = name in read and name not in ("workers", "threads", "worker_class", "timeout")
                if not is_helper:
                    yield Option(source, name, values[name], text)
            case _:
                yield Option(source, "", "", text)


def needs_main_block(tree: ast.Module) -> bool:
    """Whether a function reads a global that only the `__main__` block gives a value."""
    block = ast.Module(main_block(tree), [])
    rest = ast.Module([one for one in tree.body if not is_main_test(one)], [])
    in_block, elsewhere, read = _stored(block), set[str](), set[str]()
    called_in_block = names_in(block) - names_in(rest)
    for statement in rest.body:
        declared = {name for one in walk(statement) if isinstance(one, ast.Global) for name in one.names}
        match statement:
            case ast.FunctionDef(name, decorator_list=[]) if name in called_in_block:
                in_block |= declared
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                elsewhere |= declared & _stored(statement)
                read |= {one.id for one in walk(statement) if isinstance(one, ast.Name)} - _stored(statement)
            case ast.Assign(value=ast.Constant(None)) | ast.AnnAssign(value=ast.Constant(None) | None):
                continue
            case _:
                elsewhere |= _stored(statement)
    return bool((in_block & read) - elsewhere)


@per_node
def names_in(scope: ast.AST) -> set[str]:
    """The variables and attributes that code mentions."""
    nodes = walk(scope)
    variables = {one.id for one in nodes if isinstance(one, ast.Name)}
    return variables | {one.attr for one in nodes if isinstance(one, ast.Attribute)}


def _stored(scope: ast.AST) -> set[str]:
    nodes = walk(scope)
    variables = {one.id for one in nodes if isinstance(one, ast.Name) and isinstance(one.ctx, ast.Store)}
    return variables | {one.arg for one in nodes if isinstance(one, ast.arg)}


@per_node
def _origins(tree: ast.Module) -> dict[str, str]:
    """The full name of each imported name. "*" stands for the module of a star import."""
    origins: dict[str, str] = {}
    for node in nodes_of(tree, ast.Import, ast.ImportFrom):
        if isinstance(node, ast.Import):
            origins |= {one.asname: one.name for one in node.names if one.asname}
        elif isinstance(node, ast.ImportFrom):
            origins |= {one.asname or one.name: f"{node.module}.{one.name}".removesuffix(".*") for one in node.names}
    return origins


def _value(node: ast.expr, values: Mapping[str, str], env: Mapping[str, str]) -> str:
    """A literal, a known variable or a look-up in the environment; else the expression's text."""
    match node:
        case ast.Constant(value):
            return str(value)
        case ast.Name(name):
            return values.get(name, name)
        case ast.Call(ast.Name("int" | "str"), [inner]):
            return _value(inner, values, env)
        case ast.Call(function, [ast.Constant(str(name)), default]) if "env" in ast.unparse(function):
            return env.get(name) or _value(default, values, env)
        case ast.BinOp() if any("cpu_count" in values.get(name, "") for name in names_in(node)):
            return "cpu_count"
    return ast.unparse(node)
