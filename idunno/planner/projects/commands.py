"""How a Procfile, Dockerfile or the like starts a project. Its paths are only looked up among
the project's files, so none leads outside."""

from __future__ import annotations

import math
import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from idunno.planner.compose.values import Origin
from idunno.planner.projects.folder import TESTS, Folder, joined, parents
from idunno.planner.projects.services import applied_services, on_its_image
from idunno.planner.projects.survey import per_folder
from idunno.planner.starts import recipes, servers, services
from idunno.planner.starts.python_code import gunicorn_options
from idunno.planner.starts.recipes import Recipe
from idunno.planner.starts.servers import PYTHON, Invocation
from idunno.planner.starts.shell import assignments
from idunno.planner.starts.steps import Shell, Step

GUNICORN_CONFIG: Final = "gunicorn.conf.py"
_FOR_OTHER_USES: Final = re.compile(r"(?i)(?<![a-z])(dev(el\w*)?|(py)?test\w*|train\w*)(?![a-z])|\.(md|dockerignore)$")
_DOCKERFILE: Final = re.compile(r"(?i)(.*\.)?(docker|container)file([._-].*)?")
_SERVICES: Final = re.compile(r"(?i)(render|app)\.ya?ml")
_START_SCRIPT: Final = re.compile(r"(?i)(start|run|serve|boot|(docker-)?entrypoint|gunicorn)[\w-]*\.sh")
_TARGET: Final = re.compile(r"([\w./-]+?)(?:\.py)?(?::([A-Za-z_][\w.]*(?:\(.*\))?))?")
_IMPLIED_TARGETS: Final = {
    "flask": ("wsgi", "app"),
    "quart": ("asgi", "app"),
    "fastapi": ("main", "app", "api", "app/main", "app/app", "app/api"),
}


@dataclass(frozen=True, slots=True)
class Command:
    """The start of a module of the project."""

    recipe: Recipe
    file: str
    expression: str
    """The app in that module; "" if the command does not say."""
    directory: str | None
    server: Invocation
    exported: dict[str, tuple[str, str]]
    """The source and the value of each variable that the command sets."""
    others: list[Step]
    """What else it runs, as `python train.py` in `python train.py && gunicorn app:app`."""
    step: Step

    @property
    def source(self) -> str:
        return self.recipe.source

    def wins_over(self, other: Command) -> bool:
        """Of two commands for one app. The user's value for Compose must not be lost."""
        if self._has_users_values != other._has_users_values:
            return self._has_users_values
        return self.is_safer_than(other)

    @property
    def _has_users_values(self) -> bool:
        service = self.recipe.compose
        uses = service.entrypoint.uses | service.command.uses if service else ()
        return any(use.origin is not Origin.UNSET and use.name not in ("HOST", "PORT") for use in uses)

    def is_safer_than(self, other: Command) -> bool:
        """Whether both import the app, and this one lets fewer requests overlap."""
        if self.step.runs is False:
            return False
        own, theirs = self.server, other.server
        return PYTHON not in (own.program, theirs.program) and 0 < own.threads < (theirs.threads or math.inf)

    def starts_like(self, other: Command) -> bool:
        """Whether an app that starts by this command gets all that the other one asks for."""
        own, theirs = self.server, other.server
        if PYTHON in (own.program, theirs.program) and own.arguments != theirs.arguments:
            return False
        return (
            theirs.threads == own.threads
            and theirs.workers in (0, own.workers)
            and other.exported.keys() <= self.exported.keys()
            and {one.words for one in other.others} <= {one.words for one in self.others}
            and {one.text for one in theirs.unapplied(None)} <= {one.text for one in own.options}
        )


@per_folder
def recipes_in(folder: Folder) -> list[Recipe]:
    """A start script comes last, since another file may say how it is called."""
    declared, scripts = list[Recipe](), list[Recipe]()
    of_compose = applied_services(folder)
    for name in folder.files:
        declared += [one for one in of_compose if one.source == name]
        base = posixpath.basename(name)
        if TESTS.search(name) or _FOR_OTHER_USES.search(base):
            continue
        if base.lower() == "procfile":
            declared.append(recipes.of_procfile(name, folder.text(name)))
        elif _DOCKERFILE.fullmatch(base):
            declared.append(recipes.of_dockerfile(name, folder.text(name)))
        elif _SERVICES.fullmatch(base):
            declared += [on_its_image(folder, one) for one in services.recipes_in(name, folder.text(name))]
        elif _START_SCRIPT.fullmatch(base):
            scripts.append(Recipe(name, "script", (base,)))
    hidden = [one for one in of_compose if one.source not in folder.files]  # COMPOSE_FILE may name any
    return declared + hidden + scripts


def commands_in(
    folder: Folder, env: Mapping[str, str], tested: Mapping[str, str | None] | None = None
) -> Iterator[Command]:
    """`env`: the deployer's variables."""
    for recipe in recipes_in(folder):
        yield from commands_of(folder, recipe, env, tested)


def commands_of(
    folder: Folder, recipe: Recipe, env: Mapping[str, str], tested: Mapping[str, str | None] | None = None
) -> Iterator[Command]:
    """The steps of a recipe that may start an app, the last one first. Those that do not run with
    these variables come after all others. `tested`: as in Shell."""
    tested = {name: value for name, value in (tested or {}).items() if name not in env}
    read_script = partial(_shell_script, folder, recipe)
    shell = Shell({**recipe.env, **env}, read_script, tested, has_env_file=bool(recipe.env_files))
    steps = list(shell.steps(recipe.source, recipe.entrypoint + recipe.command))
    if not steps and "APP_MODULE" in recipe.env:  # the base image has the command
        steps = [Step(recipe.source, ("gunicorn", recipe.env["APP_MODULE"]), "")]
    variables = {**recipe.env, **{name: value for name, (_, value) in shell.exported.items()}, **env}
    skipped_first = sorted(steps, key=lambda one: one.runs is not False)
    for step in reversed(skipped_first):
        if (server := servers.invocation(step.source, step.words)) is None:
            continue
        server = _configured(folder, recipe, step, server, variables)
        directory = joined(step.directory, server.value("chdir") or "")
        if (target := _target(folder, recipe, directory, server, variables)) is None:
            continue
        possible = folder.folders if directory else parents(target[0])
        working = next((one for one in origins(recipe, directory) if one in possible), None)
        exported = dict(shell.exported)
        for option in (one for one in server.options if one.name == "env"):
            exported |= {name: (option.source, value) for name, value in assignments([option.value]).items()}
        others = [one for one in steps if one is not step and (one.runs is not False or step.runs is False)]
        yield Command(recipe, *target, working, server, exported, others, step)


def steps_of(folder: Folder, recipe: Recipe, env: Mapping[str, str]) -> list[Step]:
    """All programs that a recipe's command runs, in any branch."""
    shell = Shell({**recipe.env, **env}, partial(_shell_script, folder, recipe))
    return list(shell.steps(recipe.source, recipe.entrypoint + recipe.command))


def origins(recipe: Recipe, path: str) -> Iterator[str]:
    """What a path of a recipe may be in the project. Any folder above it may be the context."""
    path = joined(recipe.workdir, path)
    for context in parents(recipe.dockerfile or recipe.source):
        for origin, target in reversed(recipe.copies):
            for place in (joined(target, posixpath.basename(origin)), target):
                if f"{path}/".startswith(f"{place.rstrip('/')}/"):
                    yield joined(context, origin.lstrip("/"), posixpath.relpath(path, place))
        yield joined(context, posixpath.relpath(path, recipe.workdir))


def file_of(folder: Folder, recipe: Recipe, *paths: str) -> str:
    """The project's name of the first of these files that exists, or ""."""
    return next((one for path in paths for one in origins(recipe, path) if one in folder.files), "")


def _shell_script(folder: Folder, recipe: Recipe, path: str) -> tuple[str, str] | None:
    name = file_of(folder, recipe, path)
    text = folder.text(name) if name else ""
    return (name, text) if name.endswith(".sh") or re.match(r"#!.*sh\b", text) else None


def _configured(folder: Folder, recipe: Recipe, step: Step, server: Invocation, env: Mapping[str, str]) -> Invocation:
    """With the options of its variables and its configuration file. The last one wins."""
    defaults = servers.default_options(step.source, server.program, env)
    if server.program != "gunicorn":
        return replace(server, options=(*defaults, *server.options))
    given = replace(server, options=(*servers.gunicorn_arguments(step.source, env), *server.options))
    path = (given.value("config") or GUNICORN_CONFIG).removeprefix("file:")
    if path.startswith("python:"):
        path = path.removeprefix("python:").replace(".", "/") + ".py"
    config = file_of(folder, recipe, joined(step.directory, path))
    if not config or not folder.tree(config).body:
        return replace(server, options=(*defaults, *given.options))
    others = (one for one in given.options if one.name != "config")
    return replace(server, options=(*defaults, *gunicorn_options(config, folder.tree(config), env), *others))


def _target(
    folder: Folder, recipe: Recipe, directory: str, server: Invocation, env: Mapping[str, str]
) -> tuple[str, str] | None:
    """The file that it starts, and the app's expression."""
    if server.program in (PYTHON, "runserver"):
        is_module = server.arguments[0] == "-m"
        path = joined(directory, server.arguments[1].replace(".", "/") if is_module else server.arguments[0])
        file = file_of(folder, recipe, f"{path}/__main__.py", f"{path}.py" if is_module else path)
        return (file, "") if file.endswith(".py") else None
    search = joined(directory, server.value("app_dir", "pythonpath") or "")
    for target in filter(None, map(_TARGET.fullmatch, _named_targets(server, env))):
        path = joined(search, target[1] if "/" in target[1] else target[1].replace(".", "/"))
        if file := file_of(folder, recipe, f"{path}/__init__.py", f"{path}.py", f"src/{path}.py"):
            expression = target[2] or server.value("callable") or ""
            is_factory = expression and "(" not in expression and server.value("factory", "call") is not None
            return file, f"{expression}()" if is_factory else expression
    return None


def _named_targets(server: Invocation, env: Mapping[str, str]) -> list[str]:
    """What may name the app, the likeliest first."""
    named = [*server.arguments, server.value(*servers.TARGET_OPTIONS) or ""]
    if server.program in _IMPLIED_TARGETS:
        if named[0] not in ("run", "dev"):  # as in `flask db upgrade`
            return []
        named = [*named[1:], env.get(f"{server.program.upper()}_APP", "")]
        return named if any(named) else list(_IMPLIED_TARGETS[server.program])
    # An unknown option without a value may have taken the app for one.
    taken = [one.value for one in server.options if ":" in one.value]
    return sorted([*named, *taken], key=lambda one: ":" not in one)


def procfile_in(folder: Folder, places: Sequence[str]) -> Recipe | None:
    """The Procfile of the first of these folders that has one."""
    procfiles = [one for one in recipes_in(folder) if posixpath.basename(one.source).lower() == "procfile"]
    return next((one for place in places for one in procfiles if posixpath.dirname(one.source) == place), None)
