# What one of a project's Dockerfiles is for, as its owner builds and runs it.
#
# Rule 1: a build without the project's app is another program, such as a tracking server.
from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from dataclasses import replace
from fnmatch import fnmatchcase
from functools import cached_property
from typing import Final

from idunno.planner.builds.own_build import OwnBuild
from idunno.planner.instructions.choosing import (
    build_line_for,
    cpu_variant,
    hardware_of_build,
    run_line_for,
)
from idunno.planner.instructions.documents import is_image_of
from idunno.planner.projects import apps, own_servers, scripts
from idunno.planner.projects.commands import commands_of, file_of, steps_of
from idunno.planner.projects.folder import Folder, joined, parents
from idunno.planner.projects.services import on_its_image
from idunno.planner.projects.survey import per_folder
from idunno.planner.starts import programs
from idunno.planner.starts.hardware import Hardware, hardware_in
from idunno.planner.starts.recipes import Dockerfile, Recipe, of_dockerfile

_PLAIN_BASE: Final = re.compile(r"(.*/)?(python|ubuntu|debian|alpine)(:|$)")
_TOOL: Final = re.compile(r"(\S*/)?(jupyter|mlflow (server|ui)|tensorboard|airflow|celery|pytest|tox|locust|mkdocs)\b")
_LAUNCHER: Final = re.compile(r"^(\S*python[\d.]* -m|(uv|poetry|pipenv) run) ")
_TOOL_IMAGE: Final = re.compile(r"(^|/)(jenkins|jupyter|airflow|nginx|postgres|prometheus|grafana)([/:]|$)")


class Candidate:
    """A Dockerfile, with its service or with the lines of a README. Raises OSError."""

    def __init__(self, build: OwnBuild) -> None:
        self.build, self._folder = build, build.folder
        self._text = build.folder.text(build.dockerfile)
        self.run_line = None if build.service else run_line_for(build.folder, build.dockerfile)
        self.build_line = None
        if build.service is not None and (variant := cpu_variant(build.folder, build.service)):
            self.build_line, self.run_line = variant
        elif build.service is None or not self._hardware_of(build.service).suits(build.folder.gpus):
            self.build_line = build_line_for(build.folder, build.dockerfile, self.run_line)
        elif self._may_lack_cuda(build.service):
            line = build_line_for(build.folder, build.dockerfile, None)
            self.build_line = line if line and hardware_of_build(line) == Hardware.NVIDIA else None

    def __copy__(self) -> Candidate:
        """It does not change, so the survey's readers share what it has worked out."""
        return self

    @property
    def build_args(self) -> dict[str, str]:
        return dict(self.build_line.arguments) if self.build_line else {}

    @cached_property
    def target(self) -> str:
        """The stage to ask for; "" if the service's or the last one is right."""
        if self.build_line and self.build_line.target:
            return self.build_line.target
        parsed = Dockerfile(self.build.dockerfile, self._text, self.build_args)
        last = parsed.stage(self.build.service.build_target if self.build.service else "") or parsed.stages[-1]
        images = [stage for stage in parsed.stages if stage.name and (stage.recipe.command or stage.recipe.entrypoint)]
        tag = self.run_line.image.rpartition(":")[2] if self.run_line else ""
        wanted = [stage for stage in images if stage.name in (tag, *tag.split("-")) and stage.name != "main"]
        if self._may_lack_cuda(self.build.service or Recipe("", "service")):
            wanted = [stage for stage in images if hardware_in(stage.name) == Hardware.NVIDIA][:1] or wanted
        elif self.build.service is None and not hardware_in(last.name, last.recipe.base).suits(self._folder.gpus):
            wanted = [stage for stage in images if hardware_in(stage.name) == Hardware.of(self._folder.gpus)] or wanted
        return wanted[-1].name if wanted and wanted[-1] is not last else ""

    @cached_property
    def recipe(self) -> Recipe:
        """How its container starts."""
        dockerfile, run = self.build.dockerfile, self.run_line
        service = self.build.service or Recipe(dockerfile, "service", dockerfile=dockerfile)
        if run is not None:
            service = replace(service, entrypoint=run.entrypoint, command=run.arguments, has_ports=True)
        arguments = service.build_arguments | self.build_args
        service = replace(service, build_target=self.target or service.build_target, build_arguments=arguments)
        return on_its_image(self._folder, service)

    @cached_property
    def hardware(self) -> Hardware:
        built = self._hardware_of(self.recipe)
        return built if self.recipe.device == Hardware.UNSTATED or built == Hardware.OTHER else self.recipe.device

    def hardware_with(self, target: str, arguments: Mapping[str, str]) -> Hardware:
        """Of its build with these options of a deploy, in place of those that a README suggests."""
        service = self.build.service or Recipe("", "service")
        given = {**service.build_arguments, **arguments}
        built = self._hardware_of(replace(service, build_target=target or service.build_target, build_arguments=given))
        return service.device if built == Hardware.UNSTATED else built

    @property
    def gpus(self) -> int:
        """The cards that its owner gives it. An image such as app:gpu may be another build."""
        run = self.run_line
        is_run_on_gpu = run and run.device == Hardware.NVIDIA and hardware_in(run.image) == Hardware.UNSTATED
        is_built_for_gpu = self.build_line and hardware_of_build(self.build_line) == Hardware.NVIDIA
        is_for_gpu = self.hardware == Hardware.NVIDIA or (
            self.hardware.suits(1) and (is_run_on_gpu or is_built_for_gpu)
        )
        return self.recipe.gpus or int(bool(is_for_gpu))

    @property
    def is_documented(self) -> bool:
        return self.build.service is not None or self.run_line is not None

    @cached_property
    def is_other_program(self) -> bool:
        """Rule 1."""
        if not self.modules and self._runs_tool():
            return True
        if self.build.outer_dockerfile():  # its paths are those of a folder above
            return False
        entries = entry_files(self._folder)
        return bool(entries) and not (any(map(self.has_file, entries)) or self._installs_project())

    @cached_property
    def modules(self) -> set[str]:
        """The project's modules that it runs; empty if they are not known."""
        folder, recipe = self._folder, self.recipe
        words = [word for line in self._lines for word in line.split() if word.endswith(".py")]
        files = [command.file for command in commands_of(folder, recipe, {})]
        files += filter(None, (file_of(folder, recipe, word) for word in words))
        return {name for file in files for name in scripts.reached(folder, file)}

    @property
    def starts_other_script(self) -> bool:
        """Such as the page in front of the project's API."""
        entries = entry_files(self._folder)
        return bool(entries and self.modules) and self.modules.isdisjoint(entries)

    @cached_property
    def starts_server(self) -> bool:
        """Many a Dockerfile only trains the model, or is for development."""
        line = " ".join(self._lines)
        if line in ("bash", "/bin/bash", "sh") or (not line and _PLAIN_BASE.match(self._image.base)):
            return False
        if not self.modules and self._names_no_app(line):
            return False
        if self.recipe.has_ports or re.search(r"(?im)^\s*EXPOSE\s", self._text):
            return True
        if not re.search(r"python|\.py\b", line) or re.search("corn|serve|streamlit|flask|port", line):
            return True
        files = [*entry_files(self._folder), *(one.file for one in own_servers.servers_in(self._folder))]
        return any(file in self.modules or posixpath.basename(file) in line.split() for file in files)

    @property
    def only_lacks_command(self) -> bool:
        """Its owner names the server in a Compose file outside the folder, or nowhere."""
        has_project = any(origin in (".", "./") for origin, _ in self._image.copies)
        return has_project and not (self.starts_server or self.recipe.command or self.recipe.entrypoint)

    def has_file(self, name: str) -> bool:
        """Whether its container gets this file of the project, by a copy or a mount."""
        origins = [origin for origin, _ in self._image.copies]
        if re.search(r"--mount=(type=bind,)?(target|dst)=[^\s,]+\s|(source|src)=\./?[\s,]", self._text):
            origins.append(".")
        places = [joined(self.build.directory, origin.lstrip("/")) for origin in origins]
        mounted = [volume.partition(":")[0] for volume in self.recipe.volumes if volume.startswith(".")]
        places += [joined(posixpath.dirname(self.recipe.source), origin) for origin in mounted]
        patterns = [re.sub(r"\$\{?\w+\}?", "*", place) for place in places]
        return any(fnmatchcase(path, pattern) for path in (name, *parents(name)) for pattern in patterns)

    @cached_property
    def _image(self) -> Recipe:
        return of_dockerfile(self.build.dockerfile, self._text, self.recipe)

    @cached_property
    def _lines(self) -> list[str]:
        return [" ".join(step.words) for step in steps_of(self._folder, self.recipe, {})]

    def _hardware_of(self, service: Recipe) -> Hardware:
        parsed = Dockerfile(self.build.dockerfile, self._text, service.build_arguments)
        stage = parsed.needed_for(service.build_target)[-1]
        by_name = hardware_in(self.build.dockerfile, stage.name)
        switches = [value for value in stage.arguments.values() if value.isalpha()]  # as in DEVICE=cuda
        by_base = hardware_in(stage.recipe.base, *switches)
        is_other_vendor = (by_name, by_base) == (Hardware.NVIDIA, Hardware.OTHER)  # a Dockerfile.gpu on ROCm
        return by_base if by_name == Hardware.UNSTATED or is_other_vendor else by_name

    def _may_lack_cuda(self, service: Recipe) -> bool:
        """Whether it gets a GPU, which neither the service nor its build mentions."""
        return bool(self._folder.gpus) and not service.gpus and self._hardware_of(service) != Hardware.NVIDIA

    def _names_no_app(self, line: str) -> bool:
        """A Dockerfile that nobody runs may name a script that is gone, or mistype its app."""
        if script := re.match(r"python[\d.]* (\w+\.py)", line):
            return not self.is_documented and script[1] not in map(posixpath.basename, self._folder.files)
        return bool(re.match(r"(uvi|guni)corn [\w.]+:\w+:", line))

    def _runs_tool(self) -> bool:
        if not self._lines:
            return bool(_TOOL_IMAGE.search(self._image.base))
        return bool(_TOOL.match(_LAUNCHER.sub("", self._lines[-1])))

    def _installs_project(self) -> bool:
        """From its wheel, its release, its repository or its own image."""
        if any(re.search(r"\.whl$|^(\./)?dist\b", origin) for origin, _ in self._image.copies):
            return True
        steps = [step for step in self._image.build_steps if programs.is_installer(step) or "clone" in step]
        names = [self._image.base, *(word.rpartition("://")[2] for step in steps for word in step[2:])]
        return any(is_image_of(self._folder, self.build.dockerfile, name) for name in names)


@per_folder
def entry_files(folder: Folder) -> list[str]:
    """The modules of the project's apps; without any, the scripts with their own server."""
    files = [app.file for app in apps.apps_in(folder, {}) if not apps.ASIDE.search(app.file)]
    return files or [one.file for one in own_servers.servers_in(folder) if not apps.ASIDE.search(one.file)]
