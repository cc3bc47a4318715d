# Chooses the command of a container: `--command`, the project's own, or its framework's usual one.
#
# Rule 1: the app is the one that the sandbox would serve, in the same working directory.
from __future__ import annotations

import ast
import posixpath
import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models.findings import Refusal
from idunno.models.kinds.launch import Launch
from idunno.models.known.credentials import redacted
from idunno.planner.dockerfiles.project import Project
from idunno.planner.dockerfiles.syntax import in_app
from idunno.planner.projects import apps, own_servers, scripts, starting
from idunno.planner.projects.apps import ASIDE, App
from idunno.planner.projects.commands import GUNICORN_CONFIG, commands_of, procfile_in, recipes_in, steps_of
from idunno.planner.projects.declarations import Declarations
from idunno.planner.projects.folder import TESTS, Folder, joined, parents
from idunno.planner.projects.own_servers import OwnServer
from idunno.planner.projects.saved_models import SHOWN_MAX
from idunno.planner.projects.web_app import launch_of
from idunno.planner.starts.chains import as_step
from idunno.planner.starts.recipes import Recipe, in_shell
from idunno.planner.starts.shell import Words

THREADS: Final = 8
"""For a WSGI app without a command. Its development server also has several threads."""
_ASGI: Final = re.compile(
    r"\b(FastAPI\w*|Starlette|Quart|Litestar|Sanic|get_asgi_application|WsgiToAsgi|ASGIApp|AsyncApp|asgi\.App)[()]"
)
_WSGI: Final = re.compile(r"\b(\w*Flask\w*|Bottle|get_wsgi_application|falcon\.(App|API))[()]")
_MAKES_APP: Final = re.compile(r"(?m)^(\w+)(?: *:[\w. ]+)? *= *[\w.]*(?:Flask|FastAPI|Starlette|Quart|Litestar)\(")


class SeveralApps(Refusal):
    """Nothing decides between a project's apps. It offers each."""


_LOAD_FILE: Final = (
    's = importlib.util.spec_from_loader("_app", importlib.machinery.SourceFileLoader("_app", {!r})); '
    'm = sys.modules["_app"] = importlib.util.module_from_spec(s); s.loader.exec_module(m)'
)
"""Imports a file whose name is no module's as `m`, on every Python that an image may have."""


@dataclass(frozen=True, slots=True)
class Serving:
    """How a container starts its app."""

    command: Words
    modules: Sequence[str]
    """Those that it runs, beginning with the app's. Empty if they are not known."""
    directory: str = ""
    path: Sequence[str] = ()
    """The project's folders for PYTHONPATH."""
    workers: int = 0
    recipe: Recipe = field(default_factory=lambda: Recipe("", "platform"))
    """The declaration that the command is from."""
    words: Sequence[str] = ()
    """Of all programs that the command runs, also through scripts."""
    procfile: Recipe | None = None
    steps: Sequence[str] = ()
    """The lines for a shell that run before the command."""

    @property
    def line(self) -> str:
        """The command, as one types it."""
        line = self.command[-1] if self.command[:2] == ("sh", "-c") else shlex.join(self.command)
        return line.removeprefix("exec ")

    @property
    def started(self) -> Recipe:
        """The command, as the container runs it."""
        return Recipe(joined(self.directory, "_"), "platform", self.command)

    @property
    def places(self) -> list[str]:
        """The folders whose declarations concern the app, the nearest first."""
        return parents(self.modules[0] if self.modules else joined(self.directory, "_"))


def choose_serving(project: Project) -> Serving:
    """Raises InvalidArgument, OSError."""
    serving = _server(project)
    places = [posixpath.dirname(serving.recipe.source)] if serving.recipe.release else serving.places
    serving = replace(serving, procfile=procfile_in(project.folder, places))
    return _with_release(project, serving) if project.options.release else serving


def _with_release(project: Project, serving: Serving) -> Serving:
    """The image also gets the packages that the release needs."""
    if (procfile := serving.procfile) is None:
        return serving
    if not procfile.release:
        project.notes.insert(1, f"{procfile.source} has no `release`, so nothing runs before that")
        return serving
    project.notes.insert(1, f"before that, each start runs `{redacted(procfile.release)}`, as {procfile.source} says")
    recipe = Recipe(procfile.source, "platform", in_shell(procfile.release))
    release = _as_declared(project, recipe)
    words = [word for step in steps_of(project.folder, recipe, project.options.variables) for word in step.words]
    return replace(
        serving,
        steps=[as_step(procfile.release, "" if release.directory == serving.directory else in_app(release.directory))],
        words=[*serving.words, *words],
        modules=list(dict.fromkeys([*serving.modules, *release.modules])) if serving.modules else (),
    )


def _server(project: Project) -> Serving:
    folder, options = project.folder, project.options
    if options.command and options.web:
        raise InvalidArgument("--command already says which app starts: omit --web")
    if options.command:
        serving = _as_declared(project, Recipe("--command", "platform", in_shell(options.command)))
    else:
        serving = _discovered(project)
    origin = f", as {serving.recipe.source} says" if serving.recipe.source else "; `--command` changes that"
    project.notes.insert(0, f"it starts with `{redacted(serving.line)}`{origin}")

    started = serving.started
    words = [word for step in steps_of(folder, started, options.variables) for word in step.words]
    commands = list(commands_of(folder, started, {**serving.recipe.env, **options.variables}))
    if "streamlit" in words:
        serving = replace(serving, modules=own_servers.with_pages(folder, serving.modules))
    if not commands:
        return replace(serving, words=words)
    words.append(commands[0].server.value("worker_class") or "")
    return replace(serving, words=words, workers=serving.workers or commands[0].server.workers)


def _discovered(project: Project) -> Serving:
    folder, options = project.folder, project.options
    every = apps.apps_in(folder, options.variables) or list(_unparsed_apps(folder))
    servers = own_servers.servers_in(folder)
    declared = [one for one in recipes_in(folder) if _is_usable(one) and not ASIDE.search(one.source)]
    if options.web:
        module = joined(options.web.partition(":")[0]).removesuffix(".py")
        named = [one for one in servers if one.file in (f"{module}.py", folder.module(module.replace(".", "/")))]
        if named and (named[0].library == "bentoml" or named[0].file not in {app.file for app in every}):
            return _of_server(project, named[0], declared)
        return _of_app(project, _only_app(project, apps.named(folder, every, options.web), every))
    if project.manifest.server:
        return _of_server(project, project.manifest.server, ())

    platforms = [one for one in declared if one.kind == "platform" and "/" not in one.source]
    if len(platforms) == 1 and not any(app.command and app.command.recipe == platforms[0] for app in every):
        return _as_declared(project, platforms[0])
    # BentoML and LitServe may mount an app of FastAPI.
    mounting = {one.file for one in servers if one.library in ("bentoml", "litserve")}
    candidates = [app for app in every if app.file not in mounting and not (servers and ASIDE.search(app.file))]
    likely = own_servers.likeliest(folder, servers)
    if candidates:
        serving = _of_app(project, _only_app(project, candidates, every))
    elif len(likely) == 1:
        serving = _of_server(project, likely[0], declared)
    else:
        raise _undecided(project, [one.file for one in likely])
    others = [str(app) for app in apps.likeliest(folder, every) if app.file not in serving.modules]
    others += [one.file for one in likely if one.file not in serving.modules]
    if others:
        project.notes.append(f"not served: {some_of(others)}; `--web {shlex.quote(others[0])}` chooses another app")
    return serving


def _unparsed_apps(folder: Folder) -> Iterator[App]:
    """The container may have a newer Python than the one that reads the code."""
    for name in (one for one in folder.invalid if not TESTS.search(one)):
        yield from (App(name, variable) for variable in _MAKES_APP.findall(folder.text(name)))


def _only_app(project: Project, candidates: Sequence[App], every: Sequence[App]) -> App:
    likely = apps.likeliest(project.folder, candidates)
    if len(likely) != 1:
        raise _undecided(project, list(map(str, likely or every)), is_missing=not likely)
    return likely[0]


def _undecided(project: Project, names: Sequence[str], *, is_missing: bool = False) -> InvalidArgument:
    options = project.options
    if not names:
        return InvalidArgument(
            f"{options.path} has no Dockerfile, and no web app {options.web or 'that idunno knows'}: say how its "
            "server starts, as in `--command 'python server.py'`, or deploy a model with --no-container"
        )
    offers = [replace(options, web=name, container=True).offer() for name in names[:SHOWN_MAX]]
    what = f"no web app {options.web}" if is_missing else f"{len(names)} web apps"
    return SeveralApps.offering(f"{options.path} has {what}: choose one", offers)


def _is_usable(recipe: Recipe) -> bool:
    """The command of another image has that image's paths."""
    is_declared = bool(recipe.command or recipe.entrypoint) and not recipe.source.endswith(GUNICORN_CONFIG)
    is_python = recipe.kind != "service" or "python" in recipe.base
    return is_declared and is_python and recipe.kind != "image" and not recipe.dockerfile


def _as_declared(project: Project, recipe: Recipe) -> Serving:
    folder, variables = project.folder, project.options.variables
    directory, command = posixpath.dirname(recipe.source), recipe.entrypoint + recipe.command
    steps = steps_of(folder, recipe, variables)
    if recipe.kind == "script":  # which may lack its executable bit
        command = ("bash", *command)
    elif command[:2] == ("sh", "-c") and len(command) == 3:
        command = _in_shell(command[2].strip(), needs_bash=recipe.source != "--command")

    files = [one.file for one in commands_of(folder, recipe, variables)]
    for step in steps:
        names = (word.partition(":")[0].removesuffix(".py") for word in step.words if re.search(r"\.py$|:", word))
        files += filter(None, (folder.module(joined(directory, step.directory, name)) for name in names))
    modules = [name for file in files for name in scripts.reached(folder, file, variables.values())]
    return Serving(command, list(dict.fromkeys(modules)), directory, recipe=recipe)


def _in_shell(line: str, *, needs_bash: bool = False) -> Words:
    """A single program replaces the shell, to get signals. Platforms run others in bash."""
    if not re.search(r"[;&|\n]|^(exec |source |\. |\w+=|[({])", line):
        return in_shell(f"exec {line}")
    return ("bash" if needs_bash else "sh", "-c", line)


def _of_app(project: Project, app: App) -> Serving:
    folder, options = project.folder, project.options
    choice = starting.choose(folder, app, options.variables, is_named=bool(options.web))
    launch, modules = launch_of(Declarations(folder, app, choice, options.variables), options.variables)
    command = choice.command
    is_other_app = bool(options.web) and choice.serves_named
    if command and _is_usable(command.recipe) and command.expression in ("", app.expression) and not is_other_app:
        if _runs_anywhere(project, command.recipe):
            serving = _as_declared(project, command.recipe)
            modules = list(dict.fromkeys([*modules, *serving.modules]))
            serving = replace(serving, modules=modules, workers=choice.server.workers)
            return _in_directory(serving, command.directory, launch)
        project.warn(f"{command.source}: it is not run, because it needs its author's own environment")

    script = "" if is_other_app else choice.script
    if not (script or options.web or command) and len(choice.unrun) == 1:
        script = choice.unrun[0]
    if script or not app.expression:
        line = _script_line(script or app.file, launch)
        modules = list(dict.fromkeys([*modules, *scripts.reached(folder, script or app.file)]))
    else:
        line = _server_line(project, app, launch, modules)
    path = launch.import_path if launch.path else ()
    return Serving(_in_shell(line), modules, launch.directory, path, choice.server.workers if script else 0)


def _runs_anywhere(project: Project, recipe: Recipe) -> bool:
    """A start script is often for a developer's machine: it installs, or enters an environment."""
    if recipe.kind == "platform":
        return True
    lines = (" ".join(step.words) for step in steps_of(project.folder, recipe, {}))
    if any(re.search(r"\b(activate|install|conda|sudo|docker)\b|env/bin/", line) for line in lines):
        return False
    return recipe.kind != "script" or b"\r\n" not in project.folder.files[recipe.source].read_bytes()


def _in_directory(serving: Serving, directory: str | None, launch: Launch) -> Serving:
    """A script such as scripts/start.sh is run from the folder that has its app."""
    if serving.recipe.kind != "script" or serving.directory in serving.places:
        return serving
    directory = launch.directory if directory is None else directory
    return replace(serving, command=("bash", in_app(serving.recipe.source)), directory=directory)


def _script_line(script: str, launch: Launch) -> str:
    arguments = launch.start.arguments if launch.start else ()
    if launch.start and launch.start.module:
        return shlex.join(["python", "-m", launch.start.module, *arguments])
    return shlex.join(["python", _relative(script, launch.directory), *arguments])


def _server_line(project: Project, app: App, launch: Launch, modules: Sequence[str]) -> str:
    folder = project.folder
    manage, config = (_above(folder, app.file, name) for name in ("manage.py", GUNICORN_CONFIG))
    module, target = launch.app.partition(":")[0], shlex.quote(launch.app)
    is_asgi, is_importable = _is_asgi(folder, modules), not module.endswith(".py")
    if config and is_importable:
        own = shlex.quote(_relative(config, launch.directory))
        worker = " -k uvicorn.workers.UvicornWorker" if is_asgi and "worker_class" not in folder.text(config) else ""
        return f"gunicorn {target} --config {own}{worker} --bind 127.0.0.1:$PORT"
    if manage and "django" in folder.text(manage) and not project.options.web:  # it also serves static files
        return f"python {shlex.quote(_relative(manage, launch.directory))} runserver --noreload $PORT"
    if is_importable and is_asgi and "(" not in app.expression.removesuffix("()"):
        flags = " --factory" if app.expression.endswith("()") else ""
        if launch.import_path[0] != launch.directory:  # which uvicorn would search first
            flags += f" --app-dir {shlex.quote(in_app(launch.import_path[0]))}"
        return f"uvicorn {shlex.quote(launch.app.removesuffix('()'))}{flags} --port $PORT"
    if is_importable and not is_asgi and "." not in app.expression.partition("(")[0]:
        return f"gunicorn {target} --bind 127.0.0.1:$PORT --threads {THREADS} --timeout 0"

    # No server's command line can name this app.
    server, call = ("uvicorn", "run") if is_asgi else ("waitress", "serve")
    load = f'm = importlib.import_module("{module}")' if is_importable else _LOAD_FILE.format(in_app(module))
    start = f"{server}.{call}(m.{app.expression}, port=int(sys.argv[1]))"
    code = f"import importlib.machinery, importlib.util, sys, {server}; {load}; {start}"
    return f"exec python -c {shlex.quote(code)} $PORT"


def _is_asgi(folder: Folder, modules: Sequence[str]) -> bool:
    for text in map(folder.text, modules):
        if _ASGI.search(text) or _WSGI.search(text):
            return bool(_ASGI.search(text))
    return "async def" in folder.text(modules[0])


def _of_server(project: Project, server: OwnServer, declared: Sequence[Recipe]) -> Serving:
    folder = project.folder
    if server.file not in folder.files:
        raise InvalidArgument(
            f"{project.manifest.source} names the app {server.file!r}, which is not in {folder.root}: correct that, "
            "or add --command"
        )
    for recipe in declared:
        serving = _as_declared(project, recipe)
        if server.file in serving.modules[:1] and _runs_anywhere(project, recipe):
            return serving

    app, variables = App(server.file, ""), project.options.variables
    choice = replace(starting.choose(folder, app, variables, is_named=False), script=server.file)
    launch, modules = launch_of(Declarations(folder, app, choice, variables), variables)
    module = launch.app.partition(":")[0]
    if server.library == "streamlit":
        line = f"streamlit run {shlex.quote(_relative(server.file, launch.directory))} --server.port $PORT"
    elif server.library == "bentoml":
        name = (project.options.web or project.manifest.service).partition(":")[2] or _last_service(folder, server.file)
        line = f"bentoml serve {shlex.quote(f'{module}:{name}' if name else module)} --port $PORT"
    elif server.library == "gradio" and not any(".launch(" in folder.text(name) for name in modules):
        line = shlex.join(["python", "-c", f"__import__({module!r}, fromlist=['demo']).demo.launch()"])
    else:
        line = _script_line(server.file, launch)
    return Serving(_in_shell(line), modules, launch.directory, launch.import_path if launch.path else ())


def _last_service(folder: Folder, module: str) -> str:
    """A service is defined after those that it depends on."""
    classes = [one for one in folder.tree(module).body if isinstance(one, ast.ClassDef)]
    names = [one.name for one in classes if any("service" in ast.unparse(each) for each in one.decorator_list)]
    return names[-1] if names else ""


def _above(folder: Folder, file: str, base: str) -> str:
    return next((name for one in parents(file) if (name := joined(one, base)) in folder.files), "")


def _relative(name: str, directory: str) -> str:
    path = posixpath.relpath(name, directory or ".")
    return f"./{path}" if path.startswith("-") else path
