"""A redeploy between CPUs and GPUs keeps no option that chose the build for the former device."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from idunno.planner.builds.choosing import own_build
from idunno.planner.builds.own_build import project_with
from idunno.planner.projects.services import gpus_at
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.hardware import Hardware, hardware_in, hardware_of_argument
from idunno.planner.starts.recipes import Dockerfile


def is_for_former_device(options: ProjectOptions, *names: str) -> bool:
    """Whether the device changes, and these names stand for other hardware than the new one. Raises
    InvalidArgument, OSError."""
    gpus = _gpus(options)
    return bool(gpus) != bool(options.inherited.gpus) and not hardware_in(*names).suits(gpus)


def for_new_device(options: ProjectOptions, recorded: ProjectOptions) -> ProjectOptions:
    """`recorded`, without such a target or build argument. A value such as ubuntu:24.04 names no
    hardware, but the default that it replaces does. Raises InvalidArgument, OSError."""
    gpus = _gpus(options)
    if bool(gpus) == bool(options.inherited.gpus) or not (recorded.target or recorded.build_args):
        return recorded
    build = own_build(Path(options.path), replace(options, container=True))
    parsed = Dockerfile(build.dockerfile, build.folder.text(build.dockerfile), {})
    arguments = {
        name: value
        for name, value in recorded.build_args.items()
        if hardware_in(name, value or "", parsed.defaults.get(name, "")) == Hardware.UNSTATED
        or hardware_of_argument(name, value or "") == Hardware.of(gpus)
    }
    stage = parsed.stage(recorded.target)
    is_kept = stage is not None and not is_for_former_device(options, stage.name, stage.recipe.base)
    return replace(recorded, target=recorded.target if is_kept else "", build_args=arguments)


def _gpus(options: ProjectOptions) -> int:
    path = Path(options.path)
    return gpus_at(path if os.path.isdir(path) else project_with(path), options)
