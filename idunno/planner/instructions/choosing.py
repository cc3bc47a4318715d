"""Chooses the `docker build` and the `docker run` by which a Dockerfile's owner serves on CPUs."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from idunno.models.known.credentials import is_credential
from idunno.planner.instructions.documents import build_lines, docker_lines, is_image_of, is_prose
from idunno.planner.instructions.lines import BuildLine, RunLine, is_literal
from idunno.planner.projects.folder import Folder
from idunno.planner.projects.services import all_services, is_for_other_uses
from idunno.planner.starts.hardware import Hardware, hardware_in
from idunno.planner.starts.recipes import Dockerfile

_SHELLS = ("sh", "bash")


def run_line_for(folder: Folder, dockerfile: str) -> RunLine | None:
    """The first that starts its server. If only one for GPUs does, it still names the volumes."""
    lines = [line for line in _run_lines(folder) if _starts_server(line)]
    own = [line for line in lines if is_image_of(folder, dockerfile, line.image)]
    return min(own, key=lambda line: (not _is_for_users(line), hardware_of_run(line)), default=None)


def has_published_image(folder: Folder, dockerfile: str) -> bool:
    """Whether the project runs its own image by a name in a registry."""
    images = [*(line.image for line in _run_lines(folder)), *(one.image for one in all_services(folder))]
    return any("/" in image and is_image_of(folder, dockerfile, image) for image in images)


def hardware_of_run(line: RunLine) -> Hardware:
    return Hardware.OTHER if line.wants_gpu else hardware_in(line.image)


def build_line_for(folder: Folder, dockerfile: str, run: RunLine | None) -> BuildLine | None:
    """With only the target and the arguments that this server needs."""
    line = min(build_lines(folder, dockerfile), key=_hardware_of_build, default=None)
    if line is None or _hardware_of_build(line) == Hardware.OTHER:
        return None
    parsed = Dockerfile(dockerfile, folder.text(dockerfile), {})
    # Any other line shows a variant, or is for the project's developers.
    is_the_way = is_prose(line.source) and (run is None or _makes(line, run))
    is_whole = is_the_way or _hardware_of_build(line) == Hardware.CPU
    arguments = {}
    for name, value in line.arguments.items():
        is_needed = name in parsed.declared and (is_whole or name not in parsed.defaults)
        if is_needed and value != parsed.defaults.get(name) and is_literal(value) and not is_credential(name, value):
            arguments[name] = value
    return replace(line, arguments=arguments, target=line.target if is_whole and parsed.stage(line.target) else "")


def _makes(build: BuildLine, run: RunLine) -> bool:
    return any(tag.removesuffix(":latest") == run.image.removesuffix(":latest") for tag in build.tags)


def _hardware_of_build(line: BuildLine) -> Hardware:
    switched_on = [name for name, value in line.arguments.items() if value.lower() in ("1", "true", "on")]
    return hardware_in(line.target, *line.tags, *line.arguments.values(), *switched_on)


def _run_lines(folder: Folder) -> Iterator[RunLine]:
    """A service of Compose that only names an image says the same as a `docker run`."""
    yield from (line for line in docker_lines(folder) if isinstance(line, RunLine))
    for one in sorted(all_services(folder), key=lambda service: not service.is_started):
        if one.image and not one.dockerfile and not is_for_other_uses(one):
            volumes = tuple(one.volumes)
            yield RunLine(
                one.source, one.image, one.entrypoint, one.command, one.env, volumes, one.has_ports, one.has_gpu
            )


def _is_for_users(line: RunLine) -> bool:
    return is_prose(line.source) or line.source.endswith((".yml", ".yaml"))


def _starts_server(line: RunLine) -> bool:
    words = (*line.entrypoint, *line.arguments)
    return line.publishes and not (words and words[-1].rpartition("/")[2] in _SHELLS)
