"""Whether a project asks for GPUs that its deploy does not mention."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from idunno.models.hosted.needs import GPU, StatedNeeds
from idunno.planner.builds.candidates import Candidate
from idunno.planner.builds.choosing import own_build, server_builds
from idunno.planner.builds.places import is_dockerfile
from idunno.planner.projects.services import folder_for, needs_at
from idunno.planner.runs.options import ProjectOptions


def wanted_gpus(options: ProjectOptions) -> int:
    """The cards for its GPU build; 0 if it has none, or the deployer has chosen a device or the
    inputs of a build. Raises InvalidArgument, OSError."""
    if options.needs.device or options.inherited.gpus or options.container is False:
        return 0
    if not (os.path.isdir(options.path) or is_dockerfile(Path(options.path))):
        return 0
    if options.target or options.build_args or needs_at(options.folder).device:
        return 0
    candidate = gpu_build(with_gpus(options, 1))
    return candidate.gpus if candidate else 0


def with_gpus(options: ProjectOptions, count: int) -> ProjectOptions:
    return replace(options, needs=StatedNeeds(options.needs.require, GPU, gpus=count))


def gpu_build(options: ProjectOptions) -> Candidate | None:
    """The best build for these options, which have a GPU. Raises InvalidArgument, OSError."""
    path, options = Path(options.path), replace(options, container=True)
    if os.path.isdir(path):
        return next(iter(server_builds(folder_for(path, options))), None)
    return Candidate(own_build(path, options))
