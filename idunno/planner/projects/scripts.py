"""Where running a module leads: to the modules that it names in strings, and to a server."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from idunno.models.kinds.syntax_trees import per_node, walk
from idunno.planner.projects.folder import TESTS, Folder, joined, parents
from idunno.planner.projects.survey import per_folder
from idunno.planner.starts.python_code import main_block, names_in, server_calls

_IMPORTS_BY_NAME: Final = (
    *("django", "installed_apps", "root_urlconf", "middleware = "),
    *("import_module", "__import__", "import_string", "from_object", "uvicorn"),
)
_DOTTED: Final = re.compile(r"([A-Za-z_][\w.-]{0,200})(:[\w.]+)?")
_HAS_RUN: Final = re.compile(r"(?m)^\s*(from|import) .*\b(\w*flask\w*|bottle|quart|connexion)\b")
_LAUNCHES: Final = re.compile(r"\b(run\w*|serve\w*|\w+server|listen)\(")
_ANY_SERVER: Final = re.compile(
    r"(?i)app\w*\.run\b|\b(run\w*|serve|\w*server)\(.{0,80}\b(app|host|port)|\b(serve_forever|listen)\(|\b(uvi|guni)corn\b\S"
    r"|\b(system|popen|run|call|exec\w*)\(.{0,20}\bgunicorn\b"
)
_WITHOUT_EFFECT: Final = re.compile(r"""(?i)['"]|print\(|log\w*\.|main\(\)|[\w.]*(port|host|debug)\w* =""")
_MAKES_APP: Final = re.compile(r"(?i)flask|bottle|quart|app(lication)?$|socketio")


def reached(folder: Folder, entry: str, values: Iterable[str] = ()) -> list[str]:
    """The modules that `entry` may run. Django names its settings, apps and URLs in strings, and
    so may `values`, which are those of environment variables."""
    return _reached(folder, entry, tuple(values))


@per_folder
def _reached(folder: Folder, entry: str, values: tuple[str, ...]) -> list[str]:
    places = (*parents(entry), *(joined(one, "src") for one in parents(entry)))
    roots = tuple(one for one in places if one in folder.folders)
    modules = folder.imported(entry)[0]
    seen = set(modules)
    for name in modules:  # grows during the loop
        for found in _named_by(folder, name, roots, values if name == entry else ()):
            if found not in seen:
                new = [one for one in folder.imported(found)[0] if one not in seen]
                modules += new
                seen.update(new)
    return modules


@per_folder
def _named_by(folder: Folder, module: str, roots: tuple[str, ...], values: tuple[str, ...]) -> list[str]:
    """The modules that `values` and the strings of a module name."""
    words = dict.fromkeys([*values, *_import_strings(folder, module)])
    has_apps = "INSTALLED_APPS" in folder.text(module)
    return [one for word in words for one in modules_named(folder, roots, word, whole=has_apps)]


@per_folder
def _import_strings(folder: Folder, module: str) -> list[str]:
    text = folder.text(module).lower()
    return _strings(folder.tree(module)) if any(sign in text for sign in _IMPORTS_BY_NAME) else []


def modules_named(folder: Folder, roots: Iterable[str], word: str, *, whole: bool = False) -> Iterator[str]:
    """The modules that a dotted name means. `whole`: a package stands for all of its modules, as
    it does if the name goes on with a variable."""
    if (dotted := _DOTTED.fullmatch(word)) is None:
        return
    path = dotted[1].replace(".", "/")
    for root in roots:
        owner = path.rpartition("/")[0] or path  # of a class or function
        if module := folder.module(joined(root, path)) or folder.module(joined(root, owner)):
            yield module
        package = joined(root, path.partition("/apps/")[0])
        if (whole or path.endswith("/")) and package in folder.folders:
            inside = (name for name in folder.files if name.startswith(f"{package}/") and name.endswith(".py"))
            yield from (name for name in inside if not TESTS.search(name))


@per_folder
def run_calls(folder: Folder, script: str) -> list[tuple[str, ast.Call]]:
    """The calls by which a script starts a server that idunno supports, each with its module."""
    app_names = _app_names(folder, folder.imported(script)[0])
    scopes = code_of(folder, script, folder.tree(script).body).items()
    return [(name, call) for name, scope in scopes for call in server_calls(folder.tree(name), scope, app_names)]


def code_of(folder: Folder, script: str, statements: list[ast.stmt]) -> dict[str, ast.Module]:
    """By module: some statements of a script, and the functions and classes that they lead to."""
    definitions = [(name, one) for name in folder.imported(script)[0] for one in _definitions(folder.tree(name))]
    positions = defaultdict[str, list[int]](list)
    for position, (_, definition) in enumerate(definitions):
        positions[definition.name].append(position)
    own = set(_definitions(folder.tree(script)))
    code: list[tuple[str, ast.stmt]] = [(script, one) for one in statements if one not in own]
    bodies = defaultdict[str, list[ast.stmt]](list)
    for module, statement in code:  # grows by the functions and classes that it mentions
        bodies[module].append(statement)
        mentioned = [position for name in names_in(statement) for position in positions.pop(name, ())]
        code += [definitions[position] for position in sorted(mentioned)]
    return {module: ast.Module(body, []) for module, body in bodies.items()}


@per_node
def _definitions(tree: ast.Module) -> list[ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef]:
    return [one for one in tree.body if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)]


def launchers(folder: Folder) -> list[str]:
    """The scripts that start a server which idunno supports."""
    return [name for name in possible_launchers(folder) if run_calls(folder, name)]


@per_folder
def possible_launchers(folder: Folder) -> list[str]:
    names = (name for name in folder.files if name.endswith(".py") and not TESTS.search(name))
    return [name for name in names if name.endswith("__main__.py") or _may_launch(folder.text(name))]


def _may_launch(text: str) -> bool:
    lines = (line for line in text.lower().splitlines() if "run" in line or "serve" in line or "listen" in line)
    return any(map(_LAUNCHES.search, lines))


@per_folder
def prepares_a_server(folder: Folder, script: str, *, is_imported: bool) -> bool:
    """Whether a script starts any server, and does more than its import and that call would."""
    tree = folder.tree(script)
    statements = main_block(tree) if is_imported else tree.body
    code = code_of(folder, script, [*statements, *_entry_points(folder, script)])
    nodes = walk(code.get(script, ast.Module([], [])))
    lines = [ast.unparse(one) for one in nodes if isinstance(one, ast.Expr | ast.Assign | ast.AugAssign)]
    starts = [line for line in lines if _ANY_SERVER.search(line)]
    others = [line for line in lines if line not in starts and not _WITHOUT_EFFECT.match(line)]
    return bool(starts) and (bool(others) or any("thread" in line or "gunicorn" in line for line in starts))


def _entry_points(folder: Folder, script: str) -> Iterator[ast.stmt]:
    """A mention of each function of the module that pyproject.toml makes a command of."""
    text = folder.text("pyproject.toml") if "pyproject.toml" in folder.files else ""
    for module, function in re.findall(r"""= *["']([\w.]+):(\w+)["']""", text):
        if script in modules_named(folder, ("", "src"), module):
            yield ast.Return(ast.Name(function))


def _app_names(folder: Folder, modules: list[str]) -> set[str]:
    """The names that may stand for an app with a `run` method, or for its factory."""
    if not any(_imports_framework(folder, name) for name in modules):
        return set()
    return {"app", "application"}.union(*(_app_names_in(folder.tree(name)) for name in modules))


@per_folder
def _imports_framework(folder: Folder, module: str) -> bool:
    return bool(_HAS_RUN.search(folder.text(module)))


@per_node
def _app_names_in(tree: ast.Module) -> set[str]:
    names = set[str]()
    for node in walk(tree):
        match node:
            case ast.Assign([target, *_], ast.Call(function)) | ast.AnnAssign(target, _, ast.Call(function)):
                if _MAKES_APP.search(ast.unparse(function)):
                    names |= names_in(target) - {"self"}
            case ast.FunctionDef(name) if _MAKES_APP.search(name):
                names.add(name)
    return names


def _strings(tree: ast.Module) -> list[str]:
    return [one.value for one in walk(tree) if isinstance(one, ast.Constant) and isinstance(one.value, str)]
