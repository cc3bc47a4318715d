"""Moves the options of a deploy from the sandbox into a container."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from idunno.base.errors import InvalidArgument
from idunno.models.findings import Refusal
from idunno.planner.builds.choosing import own_build
from idunno.planner.builds.own_build import OwnBuild
from idunno.planner.packages.choosing import LISTS
from idunno.planner.projects import apps
from idunno.planner.projects.find import project_of
from idunno.planner.projects.folder import Folder
from idunno.planner.runs.options import ProjectOptions


def for_container(options: ProjectOptions) -> ProjectOptions:
    """Without the options that a container refuses. Raises InvalidArgument, OSError."""
    options = of_whole_project(options)
    project = own_build(Path(options.path), options)
    return for_dockerfile(options, project) if project.dockerfile else options


def of_whole_project(options: ProjectOptions) -> ProjectOptions:
    """A container is built from a folder, so a module becomes `--web`. Raises InvalidArgument."""
    path, options = Path(options.path), replace(options, container=True, relax=False)
    if path.is_dir():
        return options
    root = project_of(path)
    if path.suffix != ".py" or not any((root / name).is_file() for name in LISTS):  # it may be a home directory
        raise InvalidArgument(f"{path} is not in a project: deploy a folder")
    module = path.resolve().relative_to(root.resolve()).as_posix()
    name = options.web.rpartition(":")[2]
    return replace(options, path=str(root), web=f"{module}:{name}" if name else module)


def for_dockerfile(options: ProjectOptions, project: OwnBuild) -> ProjectOptions:
    """With the Dockerfile's path, unless its folder stands for the same build."""
    path = os.path.normpath(os.path.join(options.path, project.dockerfile))
    with suppress(Refusal):  # the folder has several
        if own_build(Path(options.path), options).dockerfile == project.dockerfile:
            path = project.outer_dockerfile() or options.path
    is_same = not options.web or is_started(project.folder, project.dockerfile, options)
    return replace(options, path=path, web="" if is_same else options.web, requirements=None, groups=(), extras=())


def is_started(folder: Folder, dockerfile: str, options: ProjectOptions) -> bool:
    """Whether the Dockerfile starts the app of `--web`."""
    named = apps.named(folder, apps.apps_in(folder, options.variables), options.web)
    recipes = [app.command.recipe for app in named if app.command]
    without_copies = re.sub(r"(?im)^[ \t]*(COPY|ADD)\s.*", "", folder.text(dockerfile))
    return any(dockerfile in (one.source, one.dockerfile) for one in recipes) or options.web in without_copies
