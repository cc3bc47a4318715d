"""Which Compose files a project has, and which of their services apply."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from copy import copy
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.models import model_toml
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.kinds.files import toml_files
from idunno.models.kinds.run_files import RunFiles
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
    folder, gpus = folder_at(root), gpus_at(root, options) if options.container else 0
    if not (_files_in(folder) or gpus):
        return folder
    services = _read(folder, inputs_of(options)) if _files_in(folder) else []
    for reading in folder.readings:
        if (reading.services, reading.gpus) == (services, gpus):
            return reading
    reading = copy(folder)  # with the same texts and syntax trees
    reading.services, reading.gpus, reading.facts = services, gpus, {}
    folder.readings.append(reading)
    return reading


def needs_at(root: Path) -> StatedNeeds:
    """Those of the project's model.toml. Raises InvalidArgument, OSError."""
    return RunFiles.among(toml_files(root / model_toml.NAME)).toml.needs


def gpus_at(root: Path, options: ProjectOptions) -> int:
    """The cards that the project's container gets. Raises InvalidArgument, OSError."""
    return options.gpus_with(needs_at(root))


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
            applied += likeliest([one for one in own if not one.is_variant] or own, folder.gpus)
        elif not any(one.dockerfile for one in started):
            built = [one for one in own if one.dockerfile and (not one.is_variant or "prod" in one.source)]
            applied += likeliest(built, folder.gpus)
    return applied


def likeliest(optional: Sequence[Recipe], gpus: int) -> list[Recipe]:
    """Of services that plain `up` does not start, those of one file and profile that suit best."""
    candidates = [one for one in optional if not is_for_other_uses(one)]
    if not candidates:
        return []
    best = min(candidates, key=lambda service: _rank(service, gpus))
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


def hardware_of_service(service: Recipe) -> Hardware:
    """By its devices, or else by its names."""
    named = hardware_in(_names(service))
    return named if service.device == Hardware.UNSTATED or named == Hardware.OTHER else service.device


def _names(service: Recipe) -> str:
    return " ".join([service.source, service.name, service.dockerfile, service.build_target, *service.profiles])


def _rank(service: Recipe, gpus: int) -> tuple[int, ...]:
    hardware, is_production = hardware_of_service(service).rank(gpus), "prod" in _names(service)
    length = len(service.source) if gpus else 0  # compose.cuda.yaml before compose.cuda-cdi.yaml
    return not service.has_ports, not service.dockerfile, hardware, not is_production, length
