# Chooses how an app starts: as a script, or by its import.
#
# Rule 1: the project's command decides. Without one, a script that starts a server does.
# Rule 2: a `__main__` block runs whole or not at all.
from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from idunno.planner.projects import scripts
from idunno.planner.projects.apps import ASIDE, App
from idunno.planner.projects.commands import GUNICORN_CONFIG, Command, commands_of
from idunno.planner.projects.folder import Folder, joined, parents
from idunno.planner.starts.python_code import call_options, main_block, needs_main_block
from idunno.planner.starts.recipes import Recipe
from idunno.planner.starts.servers import PYTHON, Invocation, default_options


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
    has_other_server: bool = False
    """The script has no run call that idunno supports."""
    unrun: list[str] = field(default_factory=list)
    """The scripts by which its owner may start it, and that idunno does not run."""


def choose(folder: Folder, app: App, env: Mapping[str, str], *, is_named: bool) -> Choice:
    """`is_named`: by `--web`."""
    command = app.command or _of_gunicorn_config(folder, app, env)
    choice = Choice(command, command.server if command else Invocation("", ()))
    if script := _script(folder, app, command):
        choice = _with_script(folder, app, choice, script, env, is_named)
    if not choice.script and needs_main_block(folder.tree(app.file)):
        choice = _with_needed_block(folder, app, choice, is_named)
    return replace(choice, unrun=[one for one in _starts_that_matter(folder, app, command) if one != choice.script])


def _script(folder: Folder, app: App, command: Command | None) -> str:
    """The one that starts the app by a supported run call; "" if there is none, or several."""
    if command is not None:
        return command.file if command.server.program == PYTHON and scripts.run_calls(folder, command.file) else ""
    for own in (app.file, _origin(folder, app)):
        if _starts(folder, own, own):
            return own
    others = [name for name in scripts.launchers(folder) if not ASIDE.search(name) and _starts(folder, name, app.file)]
    return others[0] if len(others) == 1 else ""


def _origin(folder: Folder, app: App) -> str:
    """The app's module. That is not a wsgi.py which does nothing but import it."""
    body = folder.tree(app.file).body
    is_alias = app.is_imported and len(body) == 1 + bool(ast.get_docstring(folder.tree(app.file)))
    return folder.imported(app.file)[0][:2][-1] if is_alias else app.file


def _with_script(
    folder: Folder, app: App, imported: Choice, script: str, env: Mapping[str, str], is_named: bool
) -> Choice:
    calls, command = scripts.run_calls(folder, script), imported.command
    serves_named = is_named and not _mentions(folder, calls, app.expression)
    if serves_named and (script != app.file or "(" in app.expression):
        return imported  # the script would only make another app
    variables = {**(command.recipe.env if command else {}), **env}
    options = [one for name, call in calls for one in call_options(name, folder.tree(name), call, variables)]
    if any("uvicorn" in ast.unparse(call.func) for _, call in calls):
        options[:0] = default_options(command.source if command else script, "uvicorn", variables)
    server = replace(imported.server, options=(*imported.server.options, *options))
    return Choice(command, server, script, serves_named)


def _with_needed_block(folder: Folder, app: App, imported: Choice, is_named: bool) -> Choice:
    """For an app that its import alone leaves without a value that it reads."""
    has_server = scripts.prepares_a_server(folder, app.file, is_imported=True)
    has_other_server = has_server and not scripts.run_calls(folder, app.file)
    if is_named or (has_other_server and imported.server.program in ("", PYTHON)):
        return replace(imported, script=app.file, serves_named=True, has_other_server=has_other_server)
    return imported


def _starts_that_matter(folder: Folder, app: App, command: Command | None) -> Iterator[str]:
    """The scripts that may be the owner's start, and would not give the app of a mere import."""
    if command is not None:
        if command.server.program == PYTHON:
            yield command.file
        return
    modules = folder.imported(app.file)[0]
    for name in dict.fromkeys([app.file, *scripts.possible_launchers(folder)]):
        if name == app.file and needs_main_block(folder.tree(name)):
            yield name
        elif not ASIDE.search(name) and scripts.prepares_a_server(folder, name, is_imported=name in modules):
            is_related = name in modules or app.file in scripts.reached(folder, name)
            if is_related:
                yield name


def _of_gunicorn_config(folder: Folder, app: App, env: Mapping[str, str]) -> Command | None:
    """The command that a gunicorn.conf.py implies."""
    for directory in parents(app.file):
        if (config := joined(directory, GUNICORN_CONFIG)) in folder.files and app.expression:
            recipe = Recipe(config, "script", ("gunicorn", posixpath.relpath(app.file, directory or ".")))
            return next(commands_of(folder, recipe, env), None)
    return None


def _starts(folder: Folder, script: str, module: str) -> bool:
    """Not if its call names a module that is gone: then the owner starts the app otherwise."""
    for _, call in scripts.run_calls(folder, script):
        match [*call.args, *(one.value for one in call.keywords if one.arg == "app")]:
            case [ast.Constant(str(target)), *_] if re.match(r"(?!__main__)[\w.-]+:[A-Za-z_]", target):
                roots = [*parents(script), *parents(module)]
                if module in scripts.modules_named(folder, roots, target):
                    return True
            case _:
                return module in scripts.reached(folder, script)
    return False


def _mentions(folder: Folder, calls: list[tuple[str, ast.Call]], expression: str) -> bool:
    """Whether a script's start seems to be that of this app."""
    if not expression:
        return True
    code = [one for name, call in calls for one in (call, *main_block(folder.tree(name)))]
    wanted = re.escape(ast.unparse(ast.parse(expression)).removesuffix("()"))
    return any(re.search(rf"\b{wanted}(?!\w)", ast.unparse(one)) for one in code)
