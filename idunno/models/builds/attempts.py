"""One way to deploy a project, and what its code needs beyond that."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from idunno.base.text import some_of
from idunno.models.builds.build import Build
from idunno.models.builds.plans import plan_container
from idunno.models.builds.started_code import started_code
from idunno.models.builds.versions import container_version
from idunno.models.hosted.volumes import normal_path
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel
from idunno.models.kinds.repositories import Choices
from idunno.models.needs.code import Code
from idunno.models.needs.downloads import Download, downloads_in, downloads_of
from idunno.models.needs.kept_files import kept_paths
from idunno.models.needs.programs import programs_of
from idunno.models.needs.services import HTTPS, api_keys, services_of
from idunno.models.projects.commands import file_of
from idunno.models.projects.find import find_project
from idunno.models.runs.options import ProjectOptions
from idunno.models.runs.supplied import unsupplied


@dataclass(frozen=True, slots=True)
class Attempt:
    """The options of a deploy that was made or planned, and what it would lack."""

    options: ProjectOptions
    found: FoundModel | None = None  # None: it was refused
    build: Build | None = None
    needs: Sequence[str] = ()  # the warnings that follow from its code
    messages: Sequence[str] = ()  # its other warnings, and its error

    @property
    def may_fetch(self) -> bool:
        """Whether it has no fetched files, and its deployer has not decided on them."""
        has_files = self.found is not None and self.found.fetched is not None
        return self.options.fetch is None and not (self.options.warm or has_files)


def plan_attempt(options: ProjectOptions, found: FoundModel | None = None) -> Attempt:
    """`found`: its files, if they are known. Raises InvalidArgument, OSError."""
    build = None
    if options.container:
        plan = plan_container(options.path, options, lambda name, path: "")
        found, build = found or container_version(plan, None), plan.build
    found = found or find_project(Path(options.path), "", Choices(), options)
    needs = list(_needs(Attempt(options, found, build), found))
    return Attempt(options, found, build, needs, unsupplied([*found.other_pythons, *found.warnings], options.config))


def _needs(attempt: Attempt, found: FoundModel) -> Iterator[str]:
    if attempt.build is not None:
        modules, directory = started_code(attempt.build)
        code = Code.in_folder(attempt.build.project.folder, modules)
    elif found.runtime in (WEB, "python"):
        code, directory = Code.of_version(found), found.run_files.launch.directory
        for program in programs_of(code):
            yield f"{program.file}: it may run {program.name}, but the sandbox starts no programs"
    else:
        return
    if attempt.may_fetch:
        yield from _of_downloads(attempt, downloads_of(code))
    yield from _of_services(attempt.options, found, code)
    for path, file in kept_paths(code, directory):
        if not is_kept(path, attempt.options.config.volumes):
            yield f"{file}: what it writes to {path} ends with its process: set `--volume {shlex.quote(normal_path(path))}`"


def is_kept(path: str, volumes: Sequence[str]) -> bool:
    """Whether a volume has it. One of the two may be absolute, as /app/data is for data."""
    parts = normal_path(path).split("/")
    places = ["/".join(parts[:count]) for count in range(1, len(parts) + 1)]
    return any(
        one == place or (one.startswith("/") and one.endswith(f"/{place}")) for one in volumes for place in places
    )


def _of_downloads(attempt: Attempt, downloads: list[Download]) -> Iterator[str]:
    if downloads and attempt.build is not None:
        built = _named_by_build(attempt.build)
        downloads = [one for one in downloads if re.split(r"[ /]", one.what)[-1] not in built]
    if not downloads:
        return
    first, names = downloads[0], some_of(list(dict.fromkeys(one.what for one in downloads)))
    has_network = HTTPS in (*attempt.options.access.ports, *attempt.options.config.network)
    fate = "which may change at any restart" if has_network else "but a worker has no internet"
    how = "`--fetch`" if all(one.code for one in downloads) else "`--fetch`, and `--warm` if only a request starts that"
    yield f"{first.file}:{first.line}: it downloads {names}, {fate}: add {how}"


def _of_services(options: ProjectOptions, found: FoundModel, code: Code) -> Iterator[str]:
    services, ports = services_of(code), {*options.access.ports, *options.config.network}
    for name, port, file in services:
        is_open = port in ports if port else bool(ports)
        if not is_open:
            yield f"{file}: it may call {name}, which is refused without `--network {port or 'PORT'}`"
    if services and not (options.env_file or found.unused_env_file):
        given = {*options.variables, *options.access.secret_names, *options.config.secrets}
        for key in (one for one in api_keys(code) if one not in given):
            yield f"it reads the key {key}, which is not set: add `--secret {key}`"


def _named_by_build(build: Build) -> set[str]:
    """The words of the build's steps, with what their scripts download. The image has those."""
    folder, recipe = build.project.folder, build.recipe
    words = [word for step in recipe.build_steps for word in step]
    for script in [file_of(folder, recipe, word) for word in words if word.endswith(".py")]:
        words += [one.what for one in downloads_in(folder, folder.imported(script)[0])] if script else []
    return set(re.findall(r"[\w.-]+", " ".join(words)))
