"""Chooses the `docker build` and the `docker run` by which a Dockerfile's owner serves."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from idunno.models.known.credentials import is_credential
from idunno.planner.instructions.documents import NO_INSTRUCTIONS, build_lines, docker_lines, is_image_of, is_prose
from idunno.planner.instructions.lines import BuildLine, RunLine, is_literal
from idunno.planner.projects.folder import Folder
from idunno.planner.projects.services import all_services, is_for_other_uses
from idunno.planner.starts.hardware import Hardware, hardware_in, is_switched_on
from idunno.planner.starts.recipes import Dockerfile, Recipe

_SHELLS = ("sh", "bash")


def run_line_for(folder: Folder, dockerfile: str) -> RunLine | None:
    """The first that starts its server. One for other hardware still names the volumes."""
    lines = [line for line in _run_lines(folder) if _starts_server(line)]
    own = [line for line in lines if is_image_of(folder, dockerfile, line.image)]
    return min(own, key=lambda line: (not _is_for_users(line), hardware_of_run(line).rank(folder.gpus)), default=None)


def hardware_of_run(line: RunLine) -> Hardware:
    return hardware_in(line.image) if line.device == Hardware.UNSTATED else line.device


def build_line_for(folder: Folder, dockerfile: str, run: RunLine | None) -> BuildLine | None:
    """With only the target and the arguments that this server needs."""
    line = min(build_lines(folder, dockerfile), key=lambda one: hardware_of_build(one).rank(folder.gpus), default=None)
    if line is None or not hardware_of_build(line).suits(folder.gpus):
        return None
    parsed = Dockerfile(dockerfile, folder.text(dockerfile), {})
    # Any other line shows a variant, or is for the project's developers.
    is_the_way = is_prose(line.source) and (run is None or _makes(line, run))
    is_whole = is_the_way or hardware_of_build(line) == Hardware.of(folder.gpus)
    arguments, unset = {}, []
    for name, value in line.arguments.items():
        is_needed = name in parsed.declared and (is_whole or name not in parsed.defaults)
        if is_needed and value != parsed.defaults.get(name) and _is_printable(name, value):
            arguments[name] = value
        elif is_needed and name not in parsed.defaults:
            unset.append(name)
    target = line.target if is_whole and parsed.stage(line.target) else ""
    return replace(line, arguments=arguments, target=target, unset=tuple(unset))


def _makes(build: BuildLine, run: RunLine) -> bool:
    return any(tag.removesuffix(":latest") == run.image.removesuffix(":latest") for tag in build.tags)


def hardware_of_build(line: BuildLine) -> Hardware:
    switched_on = [name for name, value in line.arguments.items() if is_switched_on(value)]
    return hardware_in(line.target, *line.tags, *line.arguments.values(), *switched_on)


def cpu_variant(folder: Folder, applied: Recipe) -> tuple[BuildLine, RunLine] | None:
    """What a file such as compose.cpu.yaml, or a profile, changes in the service of plain `up`."""
    same_build = [one for one in all_services(folder) if one.dockerfile == applied.dockerfile]
    variants = [one for one in same_build if _is_for_cpus(one) and not is_for_other_uses(one)]
    if folder.gpus or not variants or _is_for_cpus(applied):
        return None
    variant = variants[0]
    changed = dict(sorted(variant.build_arguments.items() - applied.build_arguments.items()))
    public = {name: value for name, value in changed.items() if _is_printable(name, value)}
    target = variant.build_target if variant.build_target != applied.build_target else ""
    run = _as_run_line(variant.declared or variant)
    if (variant.entrypoint, variant.command) == (applied.entrypoint, applied.command):
        run = replace(run, entrypoint=(), arguments=())
    return BuildLine(variant.source, variant.dockerfile, ".", (), target, public), run


def _is_for_cpus(service: Recipe) -> bool:
    return hardware_in(service.source, service.name, *service.profiles) == Hardware.CPU


def _is_printable(name: str, value: str) -> bool:
    return is_literal(value) and not is_credential(name, value)


def _run_lines(folder: Folder) -> Iterator[RunLine]:
    """A service of Compose that only names an image says the same as a `docker run`."""
    yield from (line for line in docker_lines(folder) if isinstance(line, RunLine))
    for one in sorted(all_services(folder), key=lambda service: not service.is_started):
        if one.image and not (one.dockerfile or is_for_other_uses(one) or NO_INSTRUCTIONS.search(one.source)):
            yield _as_run_line(one)


def _as_run_line(service: Recipe) -> RunLine:
    start = service.entrypoint, service.command
    volumes = tuple(service.volumes)
    return RunLine(service.source, service.image, *start, service.env, volumes, service.has_ports, service.device)


def _is_for_users(line: RunLine) -> bool:
    return is_prose(line.source) or line.source.endswith((".yml", ".yaml"))


def _starts_server(line: RunLine) -> bool:
    words = (*line.entrypoint, *line.arguments)
    return line.publishes and not (words and words[-1].rpartition("/")[2] in _SHELLS)
