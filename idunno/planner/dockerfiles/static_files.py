"""Collects Django's static files at the start, or says why they will be missing.

Rule 1: it is a step of the start, because settings need the secrets that a build does not get.
Rule 2: its failure does not end the start: the project has not asked for it, and its API may work.
"""

from __future__ import annotations

import ast
import posixpath
import re
import shlex
from dataclasses import replace
from typing import Final

from idunno.models.findings import Finding
from idunno.planner.dockerfiles.project import Project
from idunno.planner.dockerfiles.serving import Serving
from idunno.planner.dockerfiles.syntax import in_app
from idunno.planner.needs.code import Code
from idunno.planner.needs.django_settings import SETTINGS_VARIABLE, StaticSettings, default_settings, static_settings
from idunno.planner.needs.environment import environment_of
from idunno.planner.projects.commands import commands_of
from idunno.planner.projects.folder import joined

_COLLECT: Final = "collectstatic"
_FAILED: Final = "echo 'idunno: collectstatic has failed, so static files may be missing' >&2"
_NAMES_SETTINGS: Final = re.compile(rf"""(?:{SETTINGS_VARIABLE}=|--settings[= ])["']?(\w[\w.]*)""")
_HEROKU: Final = r"django(_on)?_heroku\.settings"
"""It sets STATIC_ROOT, and adds WhiteNoise."""
_MIDDLEWARE: Final = re.compile(r"(whitenoise|servestatic)\.middleware\.")
_SERVERS: Final = (
    "whitenoise",
    "servestatic",
    "blacknoise",
    "dj_static",
    "django.views.static",
    "starlette.staticfiles",
)
_DEBUG_SERVERS: Final = ("django.contrib.staticfiles.urls", "django.contrib.staticfiles.views")
_FINDING_SERVER: Final = "django.contrib.staticfiles.handlers"


def with_static_files(project: Project, serving: Serving) -> Serving:
    """Raises OSError."""
    folder, options = project.folder, project.options
    manage = next((name for one in serving.places if (name := joined(one, "manage.py")) in project.context), "")
    if not serving.modules or not any("django" in folder.text(name) for name in serving.modules):
        return serving
    # The first module that names the settings decides, as it does when the server starts.
    modules = [manage, *serving.modules] if "runserver" in serving.words else [*serving.modules, manage]
    code = Code.in_folder(folder, list(dict.fromkeys(filter(None, modules))), options.variables)
    environment = {**serving.recipe.env, **environment_of(options, options.env_file)}
    if named := _NAMES_SETTINGS.search(serving.line):
        environment[SETTINGS_VARIABLE] = named[1]
    settings = static_settings(code, environment)
    if settings is None or not any(one.startswith("django.contrib.staticfiles") for one in settings.words):
        return serving
    if code.calls(_HEROKU):
        settings = settings._replace(may_have_root=True, words=settings.words | {"whitenoise.middleware."})

    is_collected = _is_collected(project, serving)
    if settings.may_be_remote:  # nobody has asked for an upload at each start
        if not is_collected:
            project.warn(f"{settings.module}: its static files may be on another host: run `{_COLLECT}` yourself")
        return serving
    if why := _why_missing(settings, code, serving):
        text = f"static files, such as the admin's stylesheets, will be missing, because {why}"
        project.findings.append(Finding.plain(text, settings.module))
    if is_collected or not settings.may_have_root:
        return serving
    project.notes.append(f"each start runs `{_COLLECT}` first, for Django's static files")
    choice = named[1] if named else _default_of_app(project, code, manage)
    return replace(serving, steps=[*serving.steps, _step(project, serving, manage, choice)])


def _is_collected(project: Project, serving: Serving) -> bool:
    """By the project's own command, release or build."""
    folder, built = project.folder, [word for step in serving.recipe.build_steps for word in step]
    scripts = [name for word in built if word.endswith(".sh") and (name := joined(word)) in folder.files]
    return _COLLECT in (*serving.words, *built) or any(_COLLECT in folder.text(name) for name in scripts)


def _why_missing(settings: StaticSettings, code: Code, serving: Serving) -> str:
    """With the remedy; "" if they may be served."""
    is_runserver = "runserver" in serving.words and "--nostatic" not in serving.words
    serves_in_debug = is_runserver or any(map(code.importers, _DEBUG_SERVERS))
    has_middleware = any(map(_MIDDLEWARE.match, settings.words))
    if (serves_in_debug and settings.may_debug) or (has_middleware and settings.may_use_finders):
        return ""
    if (is_runserver and "--insecure" in serving.words) or code.importers(_FINDING_SERVER):
        return ""
    routes_root = any("STATIC_URL" in ast.unparse(call.node) for call in code.calls(r"django\..*\.static"))
    is_served = has_middleware or any(map(code.importers, _SERVERS)) or (routes_root and settings.may_debug)
    root = "set `STATIC_ROOT = BASE_DIR / 'staticfiles'`"
    if is_served:
        return "" if settings.may_have_root else f"there is no folder to collect them in: {root}"
    how = "add whitenoise to the packages, and `whitenoise.middleware.WhiteNoiseMiddleware` to MIDDLEWARE"
    cause = "Django serves them only with DEBUG" if serves_in_debug or routes_root else "nothing serves them"
    return f"{cause}: {how}" if settings.may_have_root else f"{cause}: {how}, and {root}"


def _default_of_app(project: Project, code: Code, manage: str) -> str:
    """Its settings, as a word for a shell; "" if manage.py has the same, and not a developer's."""
    own = default_settings(Code.in_folder(project.folder, [manage], project.options.variables)) if manage else []
    first = default_settings(code)[:1]
    is_plain = bool(first) and re.fullmatch(r"[\w.]+", first[0], re.ASCII)
    return f"${{{SETTINGS_VARIABLE}:-{first[0]}}}" if is_plain and first != own[:1] else ""


def _step(project: Project, serving: Serving, manage: str, settings: str) -> str:
    """It runs where the server does, since STATIC_ROOT may be a relative path."""
    server = next(commands_of(project.folder, serving.started, project.options.variables), None)
    directory = serving.directory if server is None or server.directory is None else server.directory
    program = [posixpath.relpath(manage, directory or ".")] if manage else ["-m", "django"]
    line = shlex.join(["python", *program, _COLLECT, "--noinput"])
    if settings:
        line = f"{SETTINGS_VARIABLE}={settings} {line}"
    if directory != serving.directory:
        line = f"cd {shlex.quote(in_app(directory))} && {line}"
    return f"( {line} || {_FAILED} )"
