"""Makes a version of a project's app: where it starts, its files, and what it will lack."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models import model_toml
from idunno.models.findings import Finding, Kind
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel, links_out
from idunno.models.kinds.code_paths import CodePaths
from idunno.models.kinds.files import model_file, toml_files
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.launch import GUNICORN, RUNSERVER, Launch, Start
from idunno.models.kinds.survey_cache import Section
from idunno.models.kinds.usage import used_files
from idunno.models.known import weights
from idunno.models.known.credential_files import PRODUCTION_ENV_FILE
from idunno.models.known.imports import IMPORTS
from idunno.models.known.pythons import STANDARD_MODULES
from idunno.planner.packages.choosing import LISTS
from idunno.planner.projects import private_files, scripts, sending, starting, variables
from idunno.planner.projects.apps import App, json_routes
from idunno.planner.projects.declarations import Declarations
from idunno.planner.projects.differences import Given, differences
from idunno.planner.projects.folder import TESTS, Folder, joined, parents
from idunno.planner.projects.starting import Choice
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.runs.supplied import names_in
from idunno.planner.starts.private_values import secrets_of_sandbox
from idunno.planner.starts.servers import PYTHON

_MARKED: Final = Section[CodePaths](size_max=2)
_BY_FILE: Final = "<project>"
"""Marks the paths that begin with `__file__`, which do not depend on the working directory."""


def web_version(folder: Folder, app: App, options: ProjectOptions, *, only_named: bool) -> tuple[FoundModel, Launch]:
    """Raises InvalidArgument, OSError."""
    if not only_named:
        sending.check_module_count(folder)
    settings = model_toml.of_folder(folder.root)
    env, secrets = {**settings.env, **options.variables}, _text_of(options.env_file)
    choice = starting.choose(folder, app, env, is_named=bool(options.web))
    declared = Declarations(folder, app, choice, env)
    modules = _modules(declared, [*env.values(), *re.findall(r"[\w.]+", secrets)])
    used = _used(folder, modules)
    code = CodePaths({name: folder.tree(name) for name in used})
    marked = _marked(folder, modules)

    launch = _launch(declared, marked)
    text = "\n".join(map(folder.text, modules))
    own = variables.for_sandbox(folder, declared.recipes, choice.command, text, launch.directory, options)
    if choice.script:  # workers set it
        own.defaults.pop("PORT", None)
        own.findings = [one for one in own.findings if one.subject != "PORT"]
    of_compose = own.secrets | _secrets_of_compose(declared, launch, options)
    # The name's settings may change, so they hide a difference only where it is shown.
    in_env_file = re.findall(r"(?m)^\W*(?:export )?(\w+)\s*=", secrets)
    supplied = {*settings.env, *options.env, *options.access.secret_names, *in_env_file, *of_compose}
    given = Given({*supplied, *own.defaults}, bool(options.env_file), settings.timeout_s, launch.directory)
    differing = differences(declared, modules, given, own.findings)
    unsettled = [one for one in own.findings if one.kind == Kind.UNSETTLED and one.subject not in supplied]
    start = replace(
        _start(choice, launch),
        server=_server(declared),
        pythons=declared.pythons(),
        differences=tuple(str(one.public) for one in differing),
    )
    launch = replace(launch, defaults=own.defaults, workers=choice.server.workers, start=start)

    values = [*own.defaults.values(), *env.values(), *start.arguments, secrets, *of_compose.values()]
    named = sending.named_files(folder, used, code, values)
    files, left_out = sending.choose_files(folder, named, only_named=only_named)
    if kept := sorted(options.kept_files & _unnamed(left_out)):
        files, left_out = sending.choose_files(folder, named.union(kept), only_named=only_named)
    sent = {file.name: file for file in (*files, *toml_files(folder.root / model_toml.NAME))}

    notes = [_serving(app, choice, launch.directory, settings.threads)]
    lacks = [*differing, *unsettled, *sending.unsent(folder.skipped | left_out, code)]
    if kept:
        notes.append(f"{some_of(kept)} is sent again, because a secret may name it; {IGNORE} changes that")
    lacks += map(Finding.plain, _unsent_for_secrets(folder, _unnamed(left_out), options.config.secrets))
    for path, name in _absent(folder, marked, launch.directory):
        if same := _meant(folder, app, name, list(sent)):
            sent[name] = model_file(folder.files[same], name)
            notes.append(f"{same} is also sent as {name}, where the app looks for it")
        elif weights.OF_AN_APP.fullmatch(path):
            lacks.append(Finding(Kind.MISSING_FILE, "", _missing_model(folder, path, modules), subject=path))
    if links := links_out(folder.root, files):
        notes.append(f"symbolic links point outside {folder.root}, and their targets are uploaded: {some_of(links)}")
    # An app that has served may have kept files, and `--route` would then be refused.
    if not (options.route or options.previous.kind) and (routes := json_routes(folder, modules)):
        notes.append(f"if POST {routes[0]} has no side effects, add `--route {routes[0]}` for retries and batch jobs")
    files = sorted(sent.values(), key=lambda file: (file.name != app.file, not weights.OF_AN_APP.fullmatch(file.name)))
    files += sending.placeholders(folder, sent, code)
    found = FoundModel(
        WEB,
        files,
        notes,
        left_out=left_out,
        findings=lacks,
        modules=modules,
        secrets=of_compose,
        installed_lists=declared.installed_lists(),
        env_files=list(variables.env_files_of_start(folder, declared.recipes, choice.command, text)),
    )
    return found, launch


def launch_of(declared: Declarations, env: Mapping[str, str]) -> tuple[Launch, list[str]]:
    """How an app starts, and the modules that it runs. Raises InvalidArgument, OSError."""
    modules = _modules(declared, list(env.values()))
    launch = _launch(declared, _marked(declared.folder, modules))
    return replace(launch, start=_start(declared.choice, launch)), modules


def _secrets_of_compose(declared: Declarations, launch: Launch, options: ProjectOptions) -> dict[str, str]:
    """As in FoundModel. Raises InvalidArgument."""
    command = declared.choice.command
    recipes = [command.recipe, *declared.recipes] if command else declared.recipes
    service = next((one for one in recipes if one.compose), None)
    if service is None:
        return {}
    arguments = _start(declared.choice, launch).arguments
    return secrets_of_sandbox(service, launch.app, arguments, declared.folder.root, options)


def _marked(folder: Folder, modules: Sequence[str]) -> CodePaths:
    trees = {f"{_BY_FILE}/{name}": folder.tree(name) for name in modules}
    return _MARKED.get((folder, *modules), lambda: CodePaths(trees))


def _entries(declared: Declarations) -> list[str]:
    return list(dict.fromkeys(filter(None, [declared.app.file, declared.choice.script])))


def _modules(declared: Declarations, given: Sequence[str]) -> list[str]:
    """Those that the app runs. `given`: the values of the deployer's variables."""
    values = [*given, *(value for _, value in declared.variables().values())]
    reached = (name for entry in _entries(declared) for name in scripts.reached(declared.folder, entry, values))
    return list(dict.fromkeys(reached))


def _used(folder: Folder, modules: Sequence[str]) -> list[str]:
    """Also the modules of pickles, and of imports that need the code's own changes of sys.path."""
    sources = {
        name: path for name, path in folder.files.items() if name.endswith(".py") or weights.OF_AN_APP.fullmatch(name)
    }
    used = [name for name in used_files(sources, modules, set(sources)) if name.endswith(".py")]
    return [name for name in used if name in modules or not TESTS.search(name)]


def _text_of(env_file: Path | None) -> str:
    return env_file.read_text(errors="ignore").replace("\0", "") if env_file and env_file.is_file() else ""


def _serving(app: App, choice: Choice, directory: str, threads: int) -> str:
    parts = [f"serving the web app {app}"]
    if choice.script:
        parts[0] += f" by running {choice.script}"
    if choice.command:
        parts.append(f"as {choice.command.source} does")
    if threads := threads or choice.server.threads:
        parts.append("with one thread" if threads == 1 else f"with {threads} threads")
    if directory:
        parts.append(f"in the working directory {directory}/")
    return ", ".join(parts)


def _server(declared: Declarations) -> str:
    """As in Start. Without a command, Django's own server is the usual one."""
    if command := declared.choice.command:
        return command.server.program if command.server.program in (GUNICORN, RUNSERVER) else ""
    has_manage = any(joined(one, "manage.py") in declared.folder.files for one in parents(declared.app.file))
    return RUNSERVER if has_manage else ""


def _start(choice: Choice, launch: Launch) -> Start:
    start = Start(
        choice.script,
        serves_named=choice.serves_named,
        has_other_server=choice.has_other_server,
        threads=choice.server.threads,
    )
    if not choice.script:
        return start
    if choice.command is not None and choice.server.program == PYTHON and choice.command.file == choice.script:
        inside = re.escape(f"{choice.command.recipe.workdir}/")
        first, *rest = (re.sub(f"(^|=){inside}", r"\1", one) for one in choice.server.arguments)
        module = rest.pop(0) if first == "-m" else ""
        return replace(start, module=module, arguments=tuple(rest))
    # Without a command, a script in a package runs as a module, since its imports may be relative.
    top = re.split("[.:]", launch.app)[0]
    for root in (launch.directory, *launch.path):
        if choice.script.startswith(f"{joined(root, top)}/"):
            module = choice.script.removeprefix(f"{root}/").removesuffix(".py")
            return replace(start, module=module.replace("/", "."))
    return start


def _launch(declared: Declarations, code: CodePaths) -> Launch:
    """The module's name follows from its imports, and the working directory from its paths."""
    folder, app, python_path = declared.folder, declared.app, declared.python_path()
    needs = [need for entry in _entries(declared) for need in folder.imported(entry)[1]]
    module = app.file.removesuffix(".py").removesuffix("/__init__")
    if any(not one.name for one in needs):
        raise InvalidArgument(f"{folder.root} is a package with relative imports: deploy the folder above it")
    packages = [one.root for one in needs if app.file.startswith(f"{joined(one.root, one.name)}/")]
    if posixpath.basename(module) in ("asgi", "wsgi"):  # Django imports its package by a string
        packages += [one for one in parents(app.file) if joined(one, "manage.py") in folder.files]
    base = min(packages, key=len, default=posixpath.dirname(module))
    paths = code.certain(), code.passed()

    def evidence(directory: str) -> tuple[int, ...]:
        certain, passed = ({joined(directory, one) for one in some if one.strip("./")} for some in paths)
        files = len((certain | passed) & folder.files.keys())
        is_declared = app.command is not None and directory == app.command.directory
        has_list = any(joined(directory, name) in folder.files for name in LISTS)
        return (
            files,
            is_declared,
            len(certain & folder.folders),
            bool(files) and directory == base,
            has_list,
            directory == base,
        )

    of_command = [app.command.directory] if app.command and app.command.directory else []
    directory = max([*parents(app.file), *of_command], key=evidence)
    # `import logging` does not mean a package's own logging.py.
    libraries = {*STANDARD_MODULES, *IMPORTS, "celery", "redis"}
    roots = [one.root for one in needs if not one.is_relative and one.name not in libraries]
    path = tuple(dict.fromkeys([base, *python_path, *roots, directory, ""]))
    name = module.removeprefix(f"{base}/").replace("/", ".")
    if folder.module(module) != app.file or "." in posixpath.basename(module):
        name = app.file  # no import reaches it, as with app.py beside the package app/
    return Launch(f"{name}:{app.expression}", directory=directory, path=path[1:] if base == directory else path)


def _absent(folder: Folder, code: CodePaths, directory: str) -> Iterator[tuple[str, str]]:
    """The paths that lead to no file, as written and as names in the project. A file that the code
    finds in one of several places is not absent."""
    paths = [path for path in sorted(code.certain() | code.passed()) if "*" not in path and "://" not in path]
    paths = [path[path.rindex(_BY_FILE) :] if _BY_FILE in path else path for path in paths]  # it is absolute
    names = {
        path: joined("." + path.partition(_BY_FILE)[2] if _BY_FILE in path else joined(directory, path))
        for path in paths
    }
    seen = {posixpath.basename(name) for path, name in names.items() if {name, joined(path)} & folder.files.keys()}
    # CodePaths takes each of `__file__`'s `parents` for the project's folder.
    starts = [path[1:] for path in paths if path.startswith("./") and "/" in path[2:]]
    seen |= {posixpath.basename(name) for name in folder.files if name.endswith(tuple(starts))}
    for path, name in names.items():
        if (base := posixpath.basename(name)) not in seen and "." in base and (" " not in base or "\\" in base):
            seen.add(base)
            yield name if _BY_FILE in path else path, name


def _meant(folder: Folder, app: App, name: str, sent: Sequence[str]) -> str:
    """The file that has this name on Windows or macOS, or that the Dockerfile copies there."""
    same = [one for one in sent if one.lower() == joined(name.replace("\\", "/")).lower()]
    if not same and app.command and not name.startswith(("/", "..")):
        copied = set(map(joined, re.findall(r"[\w./-]+", folder.text(app.command.source))))
        same = [one for one in sent if one in copied and posixpath.basename(one) == posixpath.basename(name)]
    return same[0] if len(same) == 1 and same[0] in folder.files else ""


def _missing_model(folder: Folder, path: str, modules: Sequence[str]) -> str:
    base = re.split(r"[/\\]", path)[-1]
    if there := [name for name in folder.files if posixpath.basename(name) == base]:
        return f"the app names {path}, but the file is {there[0]}: a worker has only the project's own paths"
    scripts = [name for name in folder.files if name.endswith((".py", ".ipynb")) and not TESTS.search(name)]
    related = [name for name in scripts if "train" in name or (base in folder.text(name) and name not in modules)]
    writers = [name for name in related if re.search(r"dump\(|save\w*\(|\.fit\(", folder.text(name))]
    writers.sort(key=lambda name: (name in modules, base not in folder.text(name), not name.endswith(".py")))
    how = f"run {writers[0]} first, which seems to write it" if writers else "put it there first"
    how = "run `dvc pull` first" if ".dvc/" in folder.skipped else how
    return f"the app names {path}, which is not in {folder.root}: if it needs the file, {how}"


def _unnamed(left_out: Mapping[str, str]) -> set[str]:
    """The files that are left out only because nothing names them."""
    return {
        name for name, why in left_out.items() if why not in (private_files.CREDENTIALS, private_files.IGNORED_DATA)
    }


def _unsent_for_secrets(folder: Folder, unnamed: set[str], secrets: Sequence[str]) -> Iterator[str]:
    """Warnings on the files that the project's env files name. These are not sent, because the
    secrets of the name may have other values."""
    if not secrets:
        return
    for name in (*folder.skipped, *folder.files):
        path = folder.root / name
        if not PRODUCTION_ENV_FILE.fullmatch(name) or not path.is_file():
            continue
        try:
            text = _text_of(path) if names_in(path).intersection(secrets) else ""
        except OSError:
            continue
        if files := sorted(unnamed & sending.named_files(folder, [], CodePaths({}), [text])):
            yield (
                f"{name} names {some_of(files)}, which is left out: if the app needs it, "
                f"`!{files[0]}` in {IGNORE} sends it"
            )
