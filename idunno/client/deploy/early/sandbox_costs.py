"""Decides when the sandbox costs gigabytes more than a container, and when it is good enough."""

from __future__ import annotations

from typing import Final

from idunno.models.findings import Finding, Gain, Kind
from idunno.models.hosted.needs import GPU
from idunno.models.kinds.files import REQUIREMENTS
from idunno.models.requirements.indexes import is_cpu_build
from idunno.models.requirements.lines import lines_of, name_of
from idunno.planner.advice.attempts import Attempt
from idunno.planner.advice.whole_command import WholeCommand
from idunno.planner.needs.packages import WITH_TORCH
from idunno.planner.starts.programs import system_packages

CUDA: Final = Finding.outside_container(
    Gain.CPU_TORCH, "in the sandbox, PyTorch brings several GB of CUDA libraries, which a CPU does not use"
)
_COMPILERS: Final = frozenset(
    {"build-essential", "build-base", "gcc", "g++", "gfortran", "clang", "make", "cmake", "pkg-config"}
    | {"python3-dev", "libc-dev", "libc6-dev", "musl-dev"}
)


def installs_cuda(attempt: Attempt) -> bool:
    """Whether a sandbox without a GPU would install PyTorch's CUDA build. Raises OSError."""
    options, found = attempt.options, attempt.found
    if found is None or options.container or options.prefers_app:  # an app that serves has its packages
        return False
    if GPU in (options.needs.device, found.run_files.toml.needs.device) or options.inherited.gpu:
        return False
    if any(is_cpu_build(file.name) for file in found.files if file.name.endswith(".whl")):
        return False
    file = next((one for one in found.files if one.name == REQUIREMENTS), None)
    if file is None or found.run_files.requirements.are_met_by_own_packages():
        return False
    listed = lines_of(file.path.read_bytes() if file.path else file.content)
    torches = [line for line in listed if name_of(line) in WITH_TORCH]
    return bool(torches) and not any(map(is_cpu_build, torches))


def takes_cpu_build(command: WholeCommand) -> bool:
    """A project's own Dockerfile, or its lock, may install the CUDA build too."""
    return command.attempt.build is not None and is_cpu_build(command.attempt.build.text)


def has_minor_gains(command: WholeCommand, own: Attempt) -> bool:
    """Whether its container adds only another Python, or compilers, which wheels do not need."""
    gains = set(command.gains) - {Gain.PYTHON}
    if gains != {Gain.SYSTEM_PACKAGES}:
        return not gains
    if command.attempt.build is None or any(one.kind == Kind.BASE_IMAGE for one in own.findings):
        return False
    installed = {name for step in command.attempt.build.recipe.build_steps for name in system_packages(step)}
    return bool(installed) and installed <= _COMPILERS
