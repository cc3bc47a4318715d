# Chooses among a project's Dockerfiles.
#
# Rule 1: a folder is built by its usual Dockerfile, or by the only one that has its app.
# Rule 2: among several, none is built unasked. They are offered, the best for the device first.
# Rule 3: on a GPU, a Dockerfile gives way to its variant for GPUs.
from __future__ import annotations

import os
import re
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.models.findings import Refusal
from idunno.models.kinds.ignore_file import IGNORE
from idunno.planner.builds.build_inputs import build_inputs
from idunno.planner.builds.candidates import Candidate
from idunno.planner.builds.own_build import OwnBuild, build_of, project_with
from idunno.planner.instructions.documents import build_lines, is_prose
from idunno.planner.packages.choosing import LISTS
from idunno.planner.projects import apps
from idunno.planner.projects.commands import recipes_in
from idunno.planner.projects.folder import Folder, joined
from idunno.planner.projects.services import folder_for, on_its_image
from idunno.planner.projects.survey import per_folder
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.hardware import Hardware, has_only_cpu_torch
from idunno.planner.starts.programs import installed_lists
from idunno.planner.starts.recipes import Recipe, of_dockerfile

SHOWN_MAX: Final = 8
CANDIDATES_MAX: Final = 60
_USUAL_NAMES: Final[tuple[str, ...]] = ("Containerfile", "Dockerfile", "dockerfile")


def own_build(path: Path, options: ProjectOptions) -> OwnBuild:
    """`path`: a folder, or a Dockerfile. Raises InvalidArgument, OSError."""
    folder = folder_for(path if path.is_dir() else project_with(path), options)
    if not path.is_dir():
        return build_of(folder, Path(os.path.relpath(path, folder.root)).as_posix(), is_named=True)
    if usual := _usual_dockerfile(folder):
        return _gpu_variant(_candidate(folder, usual)) or _usual_build(_candidate(folder, usual), options)

    candidates, warnings = _without_others(folder, options)
    if folder.gpus:
        candidates = [one for one in candidates if one.hardware == Hardware.NVIDIA] or candidates
    if len(candidates) > 1:
        paths = [os.path.join(options.path, one.build.dockerfile) for one in sorted(candidates, key=_rank)]
        offers = [replace(options, path=one).offer() for one in paths[:SHOWN_MAX]]
        raise Refusal.offering(f"{options.path} has {len(paths)} Dockerfiles: choose one", offers)
    if candidates and (variant := _gpu_variant(candidates[0])):
        return variant
    build = candidates[0].build if candidates else OwnBuild(folder)
    # A service's plan names the other services itself.
    return build if build.service else replace(build, warnings=(*build.warnings, *warnings))


def server_builds(folder: Folder) -> list[Candidate]:
    """Those that serve the project's app, the best one for a worker first. Raises InvalidArgument,
    OSError."""
    names = dict.fromkeys(filter(None, [_usual_dockerfile(folder), *_of_services(folder), *_all(folder)]))
    candidates = [_candidate(folder, name) for name in list(names)[:CANDIDATES_MAX] if not apps.ASIDE.search(name)]
    return sorted(filter(_serves_app, candidates), key=_rank)


def _serves_app(candidate: Candidate) -> bool:
    is_usual = candidate.build.dockerfile in _USUAL_NAMES
    if candidate.is_other_program or (candidate.starts_other_script and not (is_usual or candidate.is_documented)):
        return False
    return candidate.starts_server or candidate.only_lacks_command


def _rank(candidate: Candidate) -> tuple[int, ...]:
    build = candidate.build
    folder, name, service = build.folder, build.dockerfile, build.service
    likely = apps.likeliest(folder, apps.apps_in(folder, {}))
    is_page_of_api = candidate.starts_other_script and (
        name not in _USUAL_NAMES or bool(service and service.other_services)
    )
    lines = build_lines(folder, name)
    return (
        bool(apps.ASIDE.search(name)),
        is_page_of_api,
        not candidate.starts_server,
        candidate.hardware.rank(folder.gpus),
        name not in _USUAL_NAMES,
        not any(candidate.has_file(app.file) for app in likely),
        not (service and service.is_started),
        not candidate.is_documented,
        not any(is_prose(line.source) for line in lines),
        len(re.findall(r"[A-Za-z0-9]+", name)),  # a variant has more words
        not lines,
    )


def _usual_build(usual: Candidate, options: ProjectOptions) -> OwnBuild:
    build, name = usual.build, usual.build.dockerfile
    warnings = list(build.warnings)
    if usual.is_other_program and not (options.command or options.arguments):
        warnings.append(f"{name} seems to build another program than the app: for the app, name it in {IGNORE}")
    elif not (build.folder.gpus or usual.hardware.suits(0)):
        better = [one.build.dockerfile for one in server_builds(build.folder)[:1] if one.hardware.suits(0)]
        how = ", or as an admin add `--device gpu`" if usual.hardware == Hardware.NVIDIA else ""
        warnings += [f"{name} is for a GPU, which this container does not get: deploy {one}{how}" for one in better]
    return replace(build, warnings=tuple(warnings))


def _gpu_variant(plain: Candidate) -> OwnBuild | None:
    """Rule 3. A build from another folder, or one that runs beside it, is another service."""
    own = plain.build
    if not own.folder.gpus or plain.hardware == Hardware.NVIDIA:
        return None
    for variant in (one for one in server_builds(own.folder) if one.hardware == Hardware.NVIDIA):
        other = variant.build
        runs_beside = own.service and other.service and other.service.name in own.service.other_services
        if other.directory != own.directory or runs_beside:
            continue
        declared = own.service.declared if own.service and not variant.is_documented else None
        if declared and variant.recipe.entrypoint == plain.recipe.entrypoint:  # so it starts in the same way
            service = replace(declared, dockerfile=other.dockerfile, build_target="", build_arguments={})
            return replace(other, service=on_its_image(own.folder, service))
        return other
    return None


def gpu_warnings(build: OwnBuild, options: ProjectOptions) -> list[str]:
    """For a build that may not use its container's GPU. Raises InvalidArgument, OSError."""
    if not (build.folder.gpus and build.dockerfile):
        return []
    hardware = Candidate(build).hardware_with(options.target, options.public_build_args)
    if hardware == Hardware.NVIDIA:
        return []
    names = [one.build.dockerfile for one in server_builds(build.folder) if one.hardware == Hardware.NVIDIA]
    if names and build.dockerfile not in names:
        return [f"{build.dockerfile} may not use its GPU: the project's build for one is {names[0]}"]
    if hardware == Hardware.UNSTATED:
        text = f"{build.dockerfile} seems to install PyTorch's CPU build, which uses no GPU"
        return [text] if _installs_cpu_torch(build, options) else []
    return [f"this build of {build.dockerfile} seems not to be for NVIDIA's GPUs: see `--target` and `--build-arg`"]


def _installs_cpu_torch(build: OwnBuild, options: ProjectOptions) -> bool:
    folder, service = build.folder, build_inputs(build.service, options).applied_to(Recipe("", "service"))
    steps = of_dockerfile(build.dockerfile, folder.text(build.dockerfile), service).build_steps
    names = [joined(build.directory, name) for words in steps for name in installed_lists(words)]
    lists = [re.sub(r"#.*", "", folder.text(name)) for name in names if name in folder.files]
    return has_only_cpu_torch(" ".join([*map(" ".join, steps), *lists]))


def _without_others(folder: Folder, options: ProjectOptions) -> tuple[list[Candidate], list[str]]:
    """The Dockerfiles that may be meant, and why the others are not."""
    has_own_list = any(name in folder.files for name in LISTS)  # the app is here, and not in nginx/
    kept, warnings = [], []
    for name in (_of_services(folder) or _all(folder))[:CANDIDATES_MAX]:
        candidate = _candidate(folder, name)
        if has_own_list and candidate.build.directory:
            warnings.append(f"{name} is for a subfolder, and not used: to build it, give its path")
        elif candidate.is_other_program and not options.command:
            warnings.append(f"{name} builds another program, and is not used: to build it, give its path")
        else:
            kept.append(candidate)
    return kept, warnings


@per_folder
def _candidate(folder: Folder, name: str) -> Candidate:
    return Candidate(build_of(folder, name, is_named=name not in _USUAL_NAMES))


def _usual_dockerfile(folder: Folder) -> str:
    usual = [name for name in _USUAL_NAMES if name in folder.files]
    return min(usual, key=lambda name: name not in _of_services(folder), default="")


def _of_services(folder: Folder) -> list[str]:
    return list(dict.fromkeys(one.dockerfile for one in recipes_in(folder) if _is_inside(folder, one.dockerfile)))


def _all(folder: Folder) -> list[str]:
    return [one.source for one in recipes_in(folder) if one.kind == "image"]


def _is_inside(folder: Folder, dockerfile: str) -> bool:
    """A service may name one in a hidden folder."""
    if dockerfile.startswith(("/", "../")) or folder.ignore.ignores(dockerfile):
        return False
    return os.path.isfile(folder.root / dockerfile)
