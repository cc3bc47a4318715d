"""Sees that a node without a GPU would install PyTorch's CUDA build, and says how to avoid it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from idunno.models.findings import Finding, Gain
from idunno.models.hosted.needs import GPU
from idunno.models.kinds.files import requirements_in
from idunno.models.known import pythons
from idunno.models.requirements.indexes import CUDA_NOTICE, TORCH_NOTE, is_cpu_build
from idunno.models.requirements.lines import lines_of, name_of
from idunno.planner.advice.attempts import Attempt
from idunno.planner.advice.whole_command import WholeCommand
from idunno.planner.builds.build import Build
from idunno.planner.dockerfiles import torch_index
from idunno.planner.needs.packages import WITH_TORCH
from idunno.planner.projects.commands import file_of
from idunno.planner.starts.programs import installed_lists, is_installer

_LIBRARIES: Final = "PyTorch brings several GB of CUDA libraries, which a CPU does not use"
IN_SANDBOX: Final = Finding.outside_container(Gain.CPU_TORCH, f"in the sandbox, {_LIBRARIES}")


def cuda_warning(own: Attempt, recommended: WholeCommand | None) -> str:
    """The one warning of a deploy, or "". `recommended`: its container, beside which no other
    command is named. Raises OSError."""
    build = recommended.attempt.build if recommended else own.build
    if build is not None and (file := _list_with_cuda(build)):
        how = f"add the line `--extra-index-url {torch_index.USUAL_INDEX}`, and remove any nvidia-* pins"
        return f"warning: {file}: {_LIBRARIES}. To avoid them, {how}"
    if build is not None and _names_cuda_build(build):
        how = f"add `--extra-index-url {torch_index.USUAL_INDEX}` to its `pip install`"
        return f"warning: {build.project.dockerfile}: {_LIBRARIES}. To avoid them, {how}"
    if own.found is None or not sandbox_installs_cuda(own):
        return ""
    if recommended is not None and takes_cpu_build(recommended):
        return f"warning: {IN_SANDBOX}"
    return CUDA_NOTICE if CUDA_NOTICE in own.found.notes else TORCH_NOTE


def sandbox_installs_cuda(attempt: Attempt) -> bool:
    """Raises OSError."""
    options, found = attempt.options, attempt.found
    if found is None or options.container:
        return False
    if GPU in (options.needs.device, found.run_files.toml.needs.device) or options.inherited.gpu:
        return False
    if any(is_cpu_build(file.name) for file in found.files if file.name.endswith(".whl")):
        return False
    has_torch = _has_usual_torch(lines_of(requirements_in(found.files)))
    return has_torch and not found.run_files.requirements.are_met_by_own_packages()


def takes_cpu_build(command: WholeCommand) -> bool:
    """A project's own Dockerfile, or its lock, may install the CUDA build too."""
    build = command.attempt.build
    return build is not None and (is_cpu_build(build.text) or torch_index.VARIABLE in build.text)


def _list_with_cuda(build: Build) -> str:
    """The list by which a project's own Dockerfile installs it for CPUs; "" if there is none."""
    folder, recipe = build.project.folder, build.recipe
    if not _may_install_cuda(build):
        return ""
    files = [file_of(folder, recipe, path) for step in recipe.build_steps for path in installed_lists(step)]
    texts = {file: folder.text(file) for file in files if file}
    if any(map(is_cpu_build, texts.values())):
        return ""
    return next((file for file, text in texts.items() if _has_usual_torch(lines_of(text.encode()))), "")


def _names_cuda_build(build: Build) -> bool:
    """Whether a project's own Dockerfile names PyTorch itself, without a list."""
    words = [word for step in build.recipe.build_steps if is_installer(step) for word in step]
    return _may_install_cuda(build) and _has_usual_torch(words)


def _may_install_cuda(build: Build) -> bool:
    """Another base than Python's may have PyTorch already."""
    is_own_for_cpus = build.written is None and not build.project.folder.gpus
    return is_own_for_cpus and not is_cpu_build(build.text) and bool(pythons.of_image(build.recipe.base))


def _has_usual_torch(lines: Iterable[str]) -> bool:
    torches = [line for line in lines if name_of(line) in WITH_TORCH]
    return bool(torches) and not any(map(is_cpu_build, torches))
