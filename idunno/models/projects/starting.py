# Chooses how an app starts: as a script, or by its import.
#
# Rule 1: the project's command decides. Without one, a script that starts a server does.
# Rule 2: a `__main__` block runs whole or not at all.
from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from idunno.models.projects import scripts
from idunno.models.projects.apps import ASIDE, App
from idunno.models.projects.commands import GUNICORN_CONFIG, Command, commands_of
from idunno.models.projects.folder import Folder, joined, parents
from idunno.models.starts.python_code import call_options, main_block, needs_main_block
from idunno.models.starts.recipes import Recipe
from idunno.models.starts.servers import PYTHON, Invocation, default_options


@dataclass(frozen=True, slots=True)
class Choice:
    """How an app starts."""

    command: Command | None
    server: Invocation
    """With the options of a script's run call."""
    script: str = ""
    """The file that runs as `__main__`; "": the app is imported."""
    serves_named: bool = False
    """`--web` names another app than the run call does."""
    unrun: list[str] = field(default_factory=list)
    """The scripts by which its owner may start it, and that idunno does not run."""


def choose(folder: Folder, app: App, env: Mapping[str, str], *, is_named: bool) -> Choice:
    """`is_named`: by `--web`."""
    command = app.command or _of_gunicorn_config(folder, app, env)
    imported = Choice(command, command.server if command else Invocation("", ()))
    needs_block = is_named and needs_main_block(folder.tree(app.file))
    if command is not None and command.server.program != PYTHON:
        return replace(imported, script=app.file, serves_named=True) if needs_block else imported

    candidates = [command.file] if command else _launchers_of(folder, app)
    calls = scripts.run_calls(folder, candidates[0]) if len(candidates) == 1 else []
    if not calls:
        if needs_block:
            return replace(imported, script=app.file, serves_named=True)
        return replace(imported, unrun=candidates or ([app.file] if _may_serve(folder.tree(app.file)) else []))

    script = candidates[0]
    serves_named = is_named and not _mentions(folder, calls, app.expression)
    if serves_named and not needs_block and (script != app.file or "(" in app.expression):
        return replace(imported, unrun=[script])
    variables = {**(command.recipe.env if command else {}), **env}
    options = [one for name, call in calls for one in call_options(name, call, variables)]
    if any("uvicorn" in ast.unparse(call.func) for _, call in calls):
        options[:0] = default_options(command.source if command else script, "uvicorn", variables)
    server = replace(imported.server, options=(*imported.server.options, *options))
    return Choice(command, server, script, serves_named)


def _of_gunicorn_config(folder: Folder, app: App, env: Mapping[str, str]) -> Command | None:
    """The command that a gunicorn.conf.py implies."""
    for directory in parents(app.file):
        if (config := joined(directory, GUNICORN_CONFIG)) in folder.files and app.expression:
            recipe = Recipe(config, ("gunicorn", posixpath.relpath(app.file, directory or ".")))
            return next(commands_of(folder, recipe, env), None)
    return None


def _launchers_of(folder: Folder, app: App) -> list[str]:
    """The app's own module if that starts it, else the other scripts that do."""
    if _starts(folder, app.file, app):
        return [app.file]
    return [name for name in scripts.launchers(folder) if not ASIDE.search(name) and _starts(folder, name, app)]


def _starts(folder: Folder, script: str, app: App) -> bool:
    """Not if its call names a module that is gone: then the owner starts the app otherwise."""
    for _, call in scripts.run_calls(folder, script):
        match [*call.args, *(one.value for one in call.keywords if one.arg == "app")]:
            case [ast.Constant(str(target)), *_] if re.match(r"(?!__main__)[\w.-]+:[A-Za-z_]", target):
                roots = [*parents(script), *parents(app.file)]
                if app.file in scripts.modules_named(folder, roots, target):
                    return True
            case _:
                return app.file in scripts.reached(folder, script)
    return False


def _mentions(folder: Folder, calls: list[tuple[str, ast.Call]], expression: str) -> bool:
    """Whether a script's start seems to be that of this app."""
    if not expression:
        return True
    code = [one for name, call in calls for one in (call, *main_block(folder.tree(name)))]
    wanted = re.escape(ast.unparse(ast.parse(expression)).removesuffix("()"))
    return any(re.search(rf"\b{wanted}(?!\w)", ast.unparse(one)) for one in code)


def _may_serve(tree: ast.Module) -> bool:
    """Whether a `__main__` block that idunno does not run seems to prepare the app."""
    block = [one for one in main_block(tree) if not isinstance(one, ast.Import | ast.ImportFrom)]
    has_server = re.search(r"(?i)\b(serve\w*|run\w*|listen|\w+corn)\b", ast.unparse(ast.Module(block, [])))
    return needs_main_block(tree) or (len(block) > 1 and has_server is not None)
