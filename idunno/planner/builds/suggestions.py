# Finds the `--container` command that gives a project what it lacks in the sandbox.
#
# Rule 1: a command is suggested only if its build can be planned, and it serves the same app.
from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.models.findings import Finding, Gain, offers_in
from idunno.models.known import pythons
from idunno.models.known.imports import MODULES
from idunno.models.requirements.lines import name_of
from idunno.planner.builds.build import Build, plan_build
from idunno.planner.builds.own_build import own_build
from idunno.planner.dockerfiles.base_image import has_newer_syntax
from idunno.planner.dockerfiles.serving import SeveralApps
from idunno.planner.dockerfiles.writing import write_dockerfile
from idunno.planner.packages.choosing import LISTS
from idunno.planner.projects import apps, own_servers
from idunno.planner.projects.commands import recipes_in, steps_of
from idunno.planner.projects.find import project_of
from idunno.planner.projects.folder import Folder
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.recipes import Recipe


class Suggestion(NamedTuple):
    """What a container adds, and the options for each app that it could serve."""

    gains: list[str]
    choices: Sequence[ProjectOptions]


def suggest(options: ProjectOptions, lacks: Sequence[Finding]) -> Suggestion | None:
    try:
        options = for_container(options)
        build = plan_build(Path(options.path), options, lambda name, path: "")
        if build.written is None and not _starts_server(build):
            if not _only_lacks_command(build):
                return None
            options = replace(options, command=_usual_command(build, options))
        gains = [one.remedy.container for one in lacks if _is_supplied(one, build)]
        gains = [one for one in gains if one != Gain.OWN_IMAGE] or gains  # the others say more
    except SeveralApps as error:
        is_wanted = any(one.remedy.container == Gain.OWN_SERVER for one in lacks) and not options.web
        choices = list(map(options.taking, offers_in(error.findings)))
        return Suggestion([Gain.OWN_SERVER], choices) if is_wanted else None
    except (InvalidArgument, OSError, RecursionError):  # rule 1: the deploy's own messages stand
        return None
    return Suggestion(list(dict.fromkeys(gains)), [options]) if gains else None


def for_container(options: ProjectOptions) -> ProjectOptions:
    """Without the options that a container refuses. Raises InvalidArgument, OSError."""
    path, options = Path(options.path), replace(options, container=True, relax=False)
    if not path.is_dir():
        root = project_of(path)
        if path.suffix != ".py" or not any((root / name).is_file() for name in LISTS):  # it may be a home directory
            raise InvalidArgument(f"{path} is not in a project: deploy a folder")
        module = path.resolve().relative_to(root.resolve()).as_posix()
        name = options.web.rpartition(":")[2]
        path, options = root, replace(options, path=str(root), web=f"{module}:{name}" if name else module)
    project = own_build(path, options)
    if not project.dockerfile:
        return options
    is_same = not options.web or is_started(project.folder, project.dockerfile, options)
    options = replace(options, path=project.outer_dockerfile() or options.path)
    return replace(options, web="" if is_same else options.web, requirements=None, groups=(), extras=())


def is_started(folder: Folder, dockerfile: str, options: ProjectOptions) -> bool:
    """Whether the Dockerfile starts the app of `--web`."""
    named = apps.named(folder, apps.apps_in(folder, options.variables), options.web)
    recipes = [app.command.recipe for app in named if app.command]
    without_copies = re.sub(r"(?im)^[ \t]*(COPY|ADD)\s.*", "", folder.text(dockerfile))
    return any(dockerfile in (one.source, one.dockerfile) for one in recipes) or options.web in without_copies


def _starts_server(build: Build) -> bool:
    """Many a Dockerfile only trains the model, or is for development."""
    folder, service = build.project.folder, build.project.service
    recipe = service or build.recipe
    line = " ".join(word for step in steps_of(folder, recipe, {}) for word in step.words)
    has_plain_base = re.match(r"(.*/)?(python|ubuntu|debian|alpine)(:|$)", build.recipe.base)
    if "jupyter" in line or (has_plain_base and line in ("", "bash", "/bin/bash", "sh")):
        return False
    if re.search(r"(?im)^\s*EXPOSE\s", build.text) or (service is not None and service.has_ports):
        return True
    if not re.search(r"python|\.py\b", line) or re.search("corn|serve|streamlit|flask|port", line):
        return True
    has_app = any(app.command for app in apps.apps_in(folder, {}))
    return has_app or any(Path(one.file).stem in line for one in own_servers.servers_in(folder))


def _only_lacks_command(build: Build) -> bool:
    """Its owner names the server in `docker run`, or in a Compose file outside the folder."""
    recipe = build.project.service or build.recipe
    return not (recipe.command or recipe.entrypoint) and any(origin in (".", "./") for origin, _ in build.recipe.copies)


def _usual_command(build: Build, options: ProjectOptions) -> str:
    """Raises InvalidArgument, OSError."""
    serving = write_dockerfile(build.context.root, options, build.context.sizes()).serving
    line, folder = serving.line, build.project.folder
    installed = "".join([build.text, *(folder.text(name) for name in LISTS if name in folder.files)])
    if line.startswith("gunicorn ") and "gunicorn" not in installed:
        line = f"flask --app {line.split()[1]} run --port $PORT"
    return f"cd {shlex.quote(serving.directory)} && {line}" if serving.directory else line


def _is_supplied(lack: Finding, build: Build) -> bool:
    folder = build.project.folder
    if lack.remedy.container == Gain.NEWER_PYTHON:  # and not a typing error
        return any(has_newer_syntax(folder, name) for name in folder.files if name.endswith(".py"))
    if lack.remedy.container == Gain.OWN_IMAGE:
        return build.written is None
    if lack.remedy.container == Gain.PYTHON:
        return _has_other_python(build.recipe)
    if lack.remedy.container == Gain.IMPORTED:
        module = lack.subject
        return MODULES.get(module, name_of(module)) in map(name_of, build.text.split())
    declaring = [one for one in recipes_in(folder) if one.source == lack.file]
    if not declaring:
        return True
    if build.written is not None:
        return posixpath.basename(lack.file) in build.text or lack.file == build.written.source
    used = [build.recipe, *filter(None, [build.project.service])]
    return any(one.source == lack.file for one in used) or declaring[0].kind == "script"


def _has_other_python(recipe: Recipe) -> bool:
    version = pythons.of_image(recipe.base)
    return not version or bool(pythons.unmet({recipe.source: version}))
