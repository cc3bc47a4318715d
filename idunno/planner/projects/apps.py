# Finds a project's ASGI and WSGI apps in its syntax trees.
#
# Rule 1: of several apps, one wins only on evidence: the project's command starts it, it includes
#         the others, or it alone predicts. A file's name decides only between starts of one app.
# Rule 2: a script that merely uses another module's app is no start of it. It may drop a database.
from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models.kinds.contents import head
from idunno.models.kinds.syntax_trees import nodes_of, walk
from idunno.planner.projects import scripts
from idunno.planner.projects.commands import Command, commands_in
from idunno.planner.projects.folder import TESTS, TEXT_BYTES_MAX, Folder, joined
from idunno.planner.projects.survey import per_folder
from idunno.planner.starts.recipes import Recipe
from idunno.planner.starts.servers import PYTHON

APPS_MAX: Final = 100
_FRAMEWORK: Final = re.compile(
    r"(\w+\.)*(FastAPI(Offline)?|(API)?Flask(API)?|Starlette|Quart|Litestar|Bottle|Sanic|get_[aw]sgi_application)"
    r"|(falcon(\.asgi)?|connexion)\.(\w*App|API)|flask_openapi3\.OpenAPI"
)
_MENTION: Final = re.compile(r"app\b|application|fastapi|flask|starlette|quart|litestar|bottle|sanic|falcon")
_WRAPPER: Final = re.compile(r"(Middleware|ProxyFix|WsgiToAsgi|[AW]SGIApp|WhiteNoise|mount_gradio_app|FastAPI)$")
_STARTS: Final = ("asgi", "wsgi", "main", "app", "application", "server", "run", "api", "__init__")
_ROUTES: Final = ("route", "api_route", "get", "post", "put", "delete", "add_resource", "add_url_rule", "add_route")
_EXTENDS: Final = (*_ROUTES, "run", "include_router", "register_blueprint", "mount", "add_middleware")
_PREDICTS: Final = re.compile(
    r"\.predict\w*\(|(pickle|joblib|torch|dill)\.load|load_model|InferenceSession|_pretrained"
)
ASIDE: Final = re.compile(r"(?i)(^|/)(examples?|docs?|notebooks?|build|old|archive|backup|mlruns)/")


@dataclass(frozen=True, slots=True)
class App:
    """An app, or the call of its factory, in a module of the project."""

    file: str
    expression: str
    """Empty if only running the file as a script makes the app."""
    command: Command | None = None
    is_imported: bool = False

    def __str__(self) -> str:
        """As `--web` takes it."""
        if not self.expression:
            return self.file
        return f"{self.file if '/' in self.file else self.file.removesuffix('.py')}:{self.expression}"


def may_have_app(module: Path) -> bool:
    """Whether a single module is worth a look at its folder. Raises OSError."""
    signs = rb"(?im)^(from|import) (fastapi|\w*flask|starlette|quart|litestar|bottle|sanic|falcon)|^app(lication)?\b"
    return bool(re.search(signs, head(module, TEXT_BYTES_MAX)))


@per_folder
def apps_in(folder: Folder, env: Mapping[str, str], tested: Mapping[str, str | None] | None = None) -> list[App]:
    """`env`: the deployer's variables, which a command may read. `tested`: as in Shell."""
    found = _defined_apps(folder)
    started: dict[tuple[str, str], App] = {}
    used: list[Recipe] = []
    for command in commands_in(folder, env, tested):
        is_preparation = command.recipe in used
        for app in _started_by(folder, command, found):
            known = started.get(key := (app.file, app.expression))
            if command.wins_over(known.command) if known and known.command else not is_preparation:
                started[key] = app
                used.append(command.recipe)
    files = {file for file, _ in started}
    every = [*started.values(), *(app for app in found if app.file not in files)]
    return (every or [App(script, "") for script in scripts.launchers(folder)])[:APPS_MAX]


@per_folder
def _defined_apps(folder: Folder) -> list[App]:
    names = [name for name in folder.files if name.endswith(".py") and not TESTS.search(name)]
    names = sorted(
        (name for name in names if _MENTION.search(folder.text(name).lower())), key=lambda name: name.count("/")
    )
    factories, instances, found = set[str](), set[str](), list[App]()
    for _ in range(3):  # a class, its factory and the app may each have their own module
        known = len(factories), len(instances)
        found = [app for name in names for app in _Module(name, folder.tree(name), factories, instances).apps()]
        if known == (len(factories), len(instances)):
            break
    return found


def _started_by(folder: Folder, command: Command, found: Sequence[App]) -> list[App]:
    """The apps that a command may start. A script's app may be in another module."""
    if _has(folder, command.file, command.expression):
        return [App(command.file, command.expression, command)]
    own = [App(app.file, app.expression, command) for app in found if app.file == command.file]
    is_script = command.server.program == PYTHON and bool(scripts.run_calls(folder, command.file))
    if own or not (is_script or command.server.program == "runserver"):
        return own
    modules = scripts.reached(folder, command.file)
    others = likeliest(folder, [App(app.file, app.expression, command) for app in found if app.file in modules])
    return [App(command.file, "", command)] if is_script and len(others) != 1 else others


def likeliest(folder: Folder, apps: Sequence[App]) -> list[App]:
    """The apps between which nothing decides (rule 1)."""
    modules = {app.file: folder.imported(app.file)[0] for app in apps}
    signs: list[Callable[[App], object]] = [
        lambda app: (
            app.command and not re.search(r"/|compose|\.sh$", app.command.recipe.dockerfile or app.command.source)
        ),
        lambda app: not ASIDE.search(app.file),
        lambda app: app.command or not any(set(modules[app.file]) < set(modules[other.file]) for other in apps),
        lambda app: any(_predicts(folder, name) for name in modules[app.file]),
        lambda app: app.command,
        lambda app: not app.is_imported,
    ]
    for sign in signs:
        if len(apps) > 1:
            apps = list(filter(sign, apps)) or apps
    are_apart = len({app.file for app in apps}) == len(apps) > 1
    # As with app.py and its copy application.py, or a wsgi.py and a run.py of one factory.
    if are_apart and len({_behaviour(folder, app, modules[app.file]) for app in apps}) == 1:
        return [min(apps, key=lambda app: (*_STARTS, stem := PurePosixPath(app.file).stem).index(stem))]
    return list(apps)


@per_folder
def _predicts(folder: Folder, module: str) -> bool:
    return bool(_PREDICTS.search(folder.text(module)))


def named(folder: Folder, apps: Sequence[App], web: str) -> list[App]:
    """The apps that the value of `--web` may mean. Raises InvalidArgument."""
    module, _, expression = web.strip().partition(":")
    path = joined(module.removesuffix(".py") if "/" in module or module.endswith(".py") else module.replace(".", "/"))
    for start in (folder.root, folder.root.absolute()):  # as a shell completes it
        path = path if folder.module(path) else path.removeprefix(f"{start}/")
    ends = (f"/{path}.py",) if module.endswith(".py") else (f"/{path}/__init__.py", f"/{path}.py")
    files = [end[1:] for end in ends if end[1:] in folder.files][:1] or [f for f in folder.files if f.endswith(ends)]
    if not expression:
        return [app for app in apps if app.file in files] or [App(f, "app") for f in files if _has(folder, f, "app")]
    if not _is_expression(expression):
        raise InvalidArgument(f"--web takes MODULE:NAME, or a factory's call with literals, not {web[:200]!r}")
    known = {app.file: app for app in apps}
    files = [file for file in files if _has(folder, file, expression)]
    return [replace(known.get(file, App(file, "")), expression=expression) for file in files]


def json_routes(folder: Folder, modules: Sequence[str]) -> list[str]:
    """The POST routes that seem to take JSON, as far as their whole path is visible."""
    routes = []
    texts = (text for text in map(folder.text, modules) if "prefix" in text or ".mount(" in text)
    has_prefix = any(re.search(r"\b(url_)?prefix\s*=|\.mount\((?!.*Static)", text) for text in texts)
    for function in (one for name in modules[: 1 if has_prefix else None] for one in _functions(folder.tree(name))):
        for decorator in function.decorator_list:
            match decorator:
                case ast.Call(ast.Attribute(owner, how), [ast.Constant(str(path)), *_]) if re.fullmatch(
                    r"/[\w/.-]*", path
                ):
                    code = ast.dump(function)
                    is_post = how == "post" or "'POST'" in ast.dump(decorator)
                    has_body = "json'" in code or (function.args.args and not re.search("(?i)'form'|File'", code))
                    if is_post and has_body and (not has_prefix or _dotted(owner) == "app"):
                        routes.append(path)
    return sorted(set(routes), key=lambda path: (not re.search("predict|score|infer|classif", path), len(path), path))


class _Module:
    """The apps of one module. It adds the names that other modules may import to `factories` and
    `instances`."""

    def __init__(self, file: str, tree: ast.Module, factories: set[str], instances: set[str]) -> None:
        self._file, self._tree, self._factories, self._instances = file, tree, factories, instances
        self._origins: dict[str, str] = {}
        self._calls: list[str] = []

    def apps(self) -> list[App]:
        made = self._apps_of(self._tree)
        self._instances.update(made)
        calls = [node for node in walk(self._tree) if isinstance(node, ast.Call)] if made else []
        called = {_dotted(call.func) for call in calls}
        mounted = {
            _dotted(one)
            for call in calls
            if _dotted(call.func).lower().endswith("mount")
            for one in walk(call)
            if one is not getattr(call.func, "value", None)
        }
        stem = PurePosixPath(self._file).stem
        is_own = any(_FRAMEWORK.fullmatch(self._origins.get(name, name)) for name in called)
        found = [
            App(self._file, name, is_imported=is_imported)
            for name, is_imported in made.items()
            if name not in mounted
            and (
                any(f"{name}.{how}" in called for how in _EXTENDS)
                or (stem in ("asgi", "wsgi") if is_imported else is_own or stem in _STARTS)
            )
        ]
        return found or [App(self._file, call) for call in self._calls[-1:]]

    def _apps_of(self, scope: ast.AST) -> dict[str, bool]:
        """The variables that hold an app, and whether it is imported. "return" is one of them."""
        apps: dict[str, bool] = {}
        for node in _statements(scope):
            match node:
                case ast.ImportFrom():
                    self._origins |= {one.asname or one.name: f"{node.module}.{one.name}" for one in node.names}
                    apps |= {one.asname or one.name: True for one in node.names if one.name in self._instances}
                case ast.ClassDef() if any(map(self._makes_app, node.bases)):
                    self._factories.add(node.name)
                case ast.FunctionDef() if scope is self._tree and "return" in self._apps_of(node):
                    self._factories.add(node.name)
                    if len(node.args.args) == len(node.args.defaults):
                        self._calls.append(f"{node.name}()")
                case ast.Return(ast.expr() as value) if self._is_app(value, apps):
                    apps["return"] = False
                case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)) if len(targets) == len(values):
                    pairs = zip(targets, values, strict=True)
                    apps |= {
                        one.id: False for one, own in pairs if isinstance(one, ast.Name) and self._is_app(own, apps)
                    }
                case ast.Assign([ast.Name(name), *_], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                    if self._is_app(value, apps):  # it stands for those that it wraps
                        inner = set(map(_dotted, walk(value))) if scope is self._tree else ()
                        apps = {one: apps[one] for one in apps if one not in inner} | {name: False}
        return apps

    def _is_app(self, value: ast.expr, apps: dict[str, bool]) -> bool:
        if not isinstance(value, ast.Call):
            return _dotted(value).removesuffix(".app") in apps  # Connexion has its Flask app there
        arguments = [*value.args, *(one.value for one in value.keywords)]
        wraps = _WRAPPER.search(_dotted(value.func)) and any(self._is_app(one, apps) for one in arguments)
        return bool(wraps) or self._makes_app(value.func)

    def _makes_app(self, function: ast.expr) -> bool:
        name = self._origins.get(_dotted(function), _dotted(function))
        return bool(_FRAMEWORK.fullmatch(name)) or name.rpartition(".")[2] in self._factories


def _statements(scope: ast.AST) -> Iterator[ast.AST]:
    """Those that run in a function, or when a module is imported."""
    for node in ast.iter_child_nodes(scope):
        match node:
            case ast.If(ast.Compare(ast.Name("__name__"), [ast.Eq()])):
                yield from node.orelse
            case ast.If() | ast.Try() | ast.With():
                yield from _statements(node)
            case _:
                yield node


def _functions(tree: ast.Module) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
    return nodes_of(tree, ast.FunctionDef, ast.AsyncFunctionDef)


def _dotted(node: ast.AST) -> str:
    if isinstance(node, ast.Attribute):
        return f"{_dotted(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else ""


def _behaviour(folder: Folder, app: App, modules: Sequence[str]) -> tuple[object, ...]:
    """What two starts of one app share: their folder, modules, functions and constants."""
    tree = folder.tree(app.file)
    own = ast.Module(
        [one for one in _statements(tree) if isinstance(one, ast.stmt)][bool(ast.get_docstring(tree)) :], []
    )
    constants = frozenset(one.value for one in walk(own) if isinstance(one, ast.Constant))
    bodies = tuple(ast.dump(one) for function in _functions(own) for one in function.body)
    return PurePosixPath(app.file).parent, frozenset(modules[1:]), bodies, constants


def _has(folder: Folder, file: str, expression: str) -> bool:
    """Whether the module may have this app."""
    name = re.split(r"\W", expression)[0]
    return _is_expression(expression) and bool(re.search(rf"\b{name}\b|import \*", folder.text(file)))


def _is_expression(text: str) -> bool:
    try:
        node = ast.parse(text, mode="eval").body
        if isinstance(node, ast.Call):
            ast.literal_eval(ast.List([*node.args, *(one.value for one in node.keywords)]))
    except SyntaxError, ValueError, TypeError, RecursionError, MemoryError:
        return False
    return _dotted(node.func if isinstance(node, ast.Call) else node)[:1].isidentifier()
