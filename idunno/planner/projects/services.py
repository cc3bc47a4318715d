"""Which Compose files a project has, and which of their services apply."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from copy import copy
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.planner.compose.inputs import Inputs, inputs_of
from idunno.planner.projects.folder import TESTS, Folder, folder_at
from idunno.planner.projects.survey import per_folder
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.hardware import Hardware, hardware_in
from idunno.planner.starts.recipes import Recipe, of_dockerfile

_FILE: Final = re.compile(r"(?i)(docker-)?compose([._-].*)?\.ya?ml")
_FOR_OTHER_USES: Final = re.compile(r"(?i)(?<![a-z])(dev(el\w*)?|(py)?test\w*|train\w*|debug|ci|e2e)(?![a-z])")


def folder_for(root: Path, options: ProjectOptions) -> Folder:
    """The project, with its services as a deploy with these options reads them. Plans that read
    them alike share one. Raises InvalidArgument, OSError."""
    folder = folder_at(root)
    if not _files_in(folder):
        return folder
    services = _read(folder, inputs_of(options))
    for reading in folder.readings:
        if reading.services == services:
            return reading
    reading = copy(folder)  # with the same texts and syntax trees
    reading.services, reading.facts = services, {}
    folder.readings.append(reading)
    return reading


def all_services(folder: Folder) -> list[Recipe]:
    """Those of all its Compose files, also if `up` does not start them."""
    if folder.services is None:
        folder.services = _read(folder, Inputs()) if _files_in(folder) else []
    return folder.services


def applied_services(folder: Folder) -> list[Recipe]:
    """Those that `up` starts. Where it builds none, also the likeliest of the others."""
    applied, every = [], all_services(folder)
    for directory in dict.fromkeys(posixpath.dirname(one.source) for one in every):
        own = [one for one in every if posixpath.dirname(one.source) == directory]
        started = [one for one in own if one.is_started]
        applied += started
        if not started:
            applied += likeliest([one for one in own if not one.is_variant] or own)
        elif not any(one.dockerfile for one in started):
            applied += likeliest(
                [one for one in own if one.dockerfile and (not one.is_variant or "prod" in one.source)]
            )
    return applied


def likeliest(optional: Sequence[Recipe]) -> list[Recipe]:
    """Of services that plain `up` does not start, those of one file and profile: CPU first."""
    candidates = [one for one in optional if not is_for_other_uses(one)]
    if not candidates:
        return []
    best = min(candidates, key=_rank)
    return [one for one in candidates if (one.source, one.profiles) == (best.source, best.profiles)]


def on_its_image(folder: Folder, service: Recipe) -> Recipe:
    """A service with what it takes from its Dockerfile to find its command and files."""
    if service.dockerfile not in folder.files:
        return service
    image = of_dockerfile(service.dockerfile, folder.text(service.dockerfile), service)
    own = service.declared or service
    return replace(
        service,
        declared=own,
        command=own.command or (() if own.entrypoint else image.command),
        entrypoint=own.entrypoint if own.has_entrypoint else image.entrypoint,
        env=image.env | own.env,
        workdir=image.workdir if own.workdir == "/" else own.workdir,
        copies=image.copies,
        base=image.base if service.build_arguments else service.base,
    )


def is_compose_file(name: str) -> bool:
    return bool(_FILE.fullmatch(name.rpartition("/")[2]))


@per_folder
def _files_in(folder: Folder) -> list[str]:
    return [name for name in folder.files if is_compose_file(name) and not TESTS.search(name)]


@per_folder
def _read(folder: Folder, inputs: Inputs) -> list[Recipe]:
    from idunno.planner.projects.compose_files import read_services  # YAML's import would slow every deploy

    return [on_its_image(folder, one) for one in read_services(folder, _files_in(folder), inputs)]


def is_for_other_uses(service: Recipe) -> bool:
    by_profiles = bool(service.profiles) and all(map(_FOR_OTHER_USES.search, service.profiles))
    return by_profiles or bool(_FOR_OTHER_USES.search(posixpath.basename(service.source)))


def _rank(service: Recipe) -> tuple[int, ...]:
    names = " ".join([service.source, service.name, service.dockerfile, service.build_target, *service.profiles])
    hardware = Hardware.OTHER if service.has_gpu else hardware_in(names)
    return not service.has_ports, not service.dockerfile, hardware, "prod" not in names
