"""How a container starts, and what of its image and project idunno does not apply."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Final

from idunno.models.findings import Finding, Kind, Remedy
from idunno.models.images.config import RunConfig
from idunno.planner.builds.build import Build
from idunno.planner.builds.release import release_findings, web_for_own_image, with_release
from idunno.planner.projects import variables
from idunno.planner.projects.commands import commands_of, file_of
from idunno.planner.projects.differences import READS_ENV_FILE, bounded, lacking_env_files
from idunno.planner.projects.needed_files import RunningCode
from idunno.planner.projects.scripts import reached
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts import private_values, servers, unapplied
from idunno.planner.starts.chains import after_steps
from idunno.planner.starts.hardware import CARD_VARIABLES
from idunno.planner.starts.recipes import Recipe
from idunno.planner.starts.run_settings import RunSettings
from idunno.planner.starts.shell import Words, assignments, lines_of
from idunno.planner.starts.steps import Shell, Step
from idunno.planner.starts.volumes import lacks_code, mounted_code, unmounted

_NEEDS_SHELL: Final = re.compile(r"[$`|&;<>*?~#\n]|^\s*(\w+=|\(|exec\s)")
_KEEPS_SESSIONS: Final = ("streamlit", "gradio")
_IMPORTS_GRADIO: Final = re.compile(r"(?m)^[ \t]*(import ([\w., ]+, *)?|from )gradio\b")
_STARTS_STREAMLIT: Final = re.compile(r"\bstreamlit run\b")


class ContainerStart:
    """The start of an image with a deploy's options. `build`: None if it is not built here."""

    def __init__(self, config: RunConfig, build: Build | None, options: ProjectOptions) -> None:
        self._config, self._build, self._options = config, build, options
        self._service = build.project.service if build else None
        self.settings = RunSettings(build.service if build else Recipe("", "service"))
        own = self._own_variables()
        self.defaults = own.defaults
        self.variables = assignments(config.env or []) | own.defaults
        declared = self._declared_command()
        self.replacement, self.secrets = self._with_private_values(declared)  # it replaces ENTRYPOINT and CMD
        self.secrets = own.secrets | self.secrets
        self.command = declared or (*(config.entrypoint or ()), *(config.cmd or ()))
        if options.release and build is not None and build.written is None and self.command:
            released = with_release(build, self.replacement or self.command, options)
            self.replacement = self.replacement if released == self.command else released
        self._recipe = replace(
            build.recipe if build else Recipe("the image", "image"),
            entrypoint=(),
            command=self.command,
            env=self.variables,
            workdir=config.working_dir or "/",
        )
        self._commands = list(commands_of(build.project.folder, self._recipe, options.variables)) if build else []

    def workers(self) -> int:
        """As in Launch."""
        if self.session_framework():
            return 1
        if self._build is not None and self._build.written is not None:
            return self._build.written.workers
        if self._commands:  # these also know the project's gunicorn.conf.py
            return self._commands[0].server.workers
        env = self.variables | self._options.variables
        for step in reversed(self._steps()):
            if (server := servers.invocation(step.source, step.words)) is not None:
                defaults = servers.default_options(step.source, server.program, env)
                if server.program == "gunicorn":
                    defaults += servers.gunicorn_arguments(step.source, env)
                return replace(server, options=(*defaults, *server.options)).workers
            if count := re.search(r" --workers[ =]([0-9]{1,6})\b", " ".join(step.words)):  # such as MLflow's
                return int(count[1])
        return 0

    def session_framework(self) -> str:
        """The name of a framework that keeps its users' sessions in one process, or ""."""
        programs = {posixpath.basename(word) for step in self._steps() for word in step.words[:3]}
        if any(_STARTS_STREAMLIT.search(" ".join(step.words)) for step in self._steps()):  # behind any launcher
            return "Streamlit"
        is_written = self._build is not None and self._build.written is not None
        own = () if is_written else self.variables  # ours are set for any package that is installed
        for name in _KEEPS_SESSIONS:
            if name in programs or any(one.startswith(f"{name.upper()}_SERVER_") for one in own):
                return name.title()
        return "Gradio" if any(_IMPORTS_GRADIO.search(text) for _, text in self._modules()) else ""

    def differences(self, supplied: Collection[str]) -> list[Finding]:
        """One line each, without values. `supplied`: the names of the version's variables."""
        gpus = self._build.project.folder.gpus if self._build else 0
        supplied = {*supplied, *CARD_VARIABLES} if gpus else supplied
        found = [*self._of_image(), *self._of_service(supplied), *self.settings.differences()]
        if self._build is not None:
            found += unapplied.of_service(self._build.service, {*supplied, *self._options.build_args}, gpus)
            found += unapplied.of_build(self._build.service, self._options.build_args)
            found += map(Finding.plain, self._build.project.warnings)
            found += release_findings(self._build, self._options)
        if self._build is not None and self._build.written is not None:
            found += self._build.written.findings
        return bounded(found)

    def passed_variables(self, supplied: Collection[str]) -> set[str]:
        """The variables of Compose's .env file that take full effect without `--env-file`."""
        passed = {*supplied, *self.secrets}
        if self._build is None or self._build.service.env_files:
            return passed
        if any(READS_ENV_FILE.search(text.upper()) for _, text in self._modules()):
            return passed
        return passed | private_values.interpolated_names(self._build.service, passed)

    def unsettled_env_file(self) -> Finding | None:
        """Raises InvalidArgument, OSError."""
        if (build := self._build) is None:
            return None
        folder, code = build.project.folder, dict(self._modules())
        command = next(iter(self._commands), None)
        of_start = variables.env_files_of_start(folder, [build.service], command, "\n".join(code.values()))
        read = variables.env_files_read(folder.root, [*folder.skipped, *folder.files], code, of_start)
        sent = {build.context.root / name for name in build.context.entries}
        sent -= {folder.root / name for name in build.service.env_files}  # nothing in the image loads them
        return variables.unsettled_env_file(
            folder.root, [one for one in read if one not in sent], self._options, self.secrets
        )

    def needed_files(self) -> list[Finding]:
        """The refusals for the files that the image lacks. Raises InvalidArgument, OSError."""
        if (build := self._build) is None:
            return []
        folder, context = build.project.folder, build.context
        start = [
            build.text,
            " ".join(self.replacement or self.command),
            *(" ".join(one.words) for one in self._steps()),
        ]
        scripts = (file_of(folder, self._recipe, one) for one in re.findall(r"[\w./-]+\.(?:py|sh)\b", " ".join(start)))
        texts = [*start, *dict(self._modules()).values(), *map(folder.text, filter(None, scripts))]
        texts += map(repr, (self.variables | self._options.variables).values())
        return list(RunningCode(context.root, texts, context.entries, self._options).refusals(context.left_out))

    def _own_variables(self) -> variables.Variables:
        """Those of its service. The image applies its own ENV, and one that idunno writes has all
        but the credentials."""
        own = variables.Variables()
        if (build := self._build) is None:
            return own
        service = build.service if build.written else build.service.declared or build.service
        for name, value in service.env.items():
            own.add(name, value, self._options)
        return replace(own, defaults={}) if build.written else own

    def _declared_command(self) -> Words:
        if self._build is not None and self._build.written is not None:  # its CMD has `--command`
            return ()
        if command := self._options.command:  # an image may have no shell
            return ("/bin/sh", "-c", command) if _NEEDS_SHELL.search(command) else tuple(shlex.split(command))
        service, arguments = self._service or Recipe("", "service"), self._options.arguments
        if not (service.entrypoint or service.command or arguments):
            return web_for_own_image(self._build) if self._build and self._options.release else ()
        words = service.entrypoint if arguments else (*service.entrypoint, *service.command)
        words += arguments
        return words if service.has_entrypoint else (*(self._config.entrypoint or ()), *words)

    def _with_private_values(self, command: Words) -> tuple[Words, dict[str, str]]:
        """The command that the version stores, and the secrets that Compose gives it."""
        if (build := self._build) is None:
            return command, {}
        service, root, options = build.service, build.project.folder.root, self._options
        secrets: dict[str, str] = {}
        if build.written is not None:
            command, secrets = private_values.written_command(service, build.written.serving.command, root, options)
            command = command and after_steps(build.written.serving.steps, command)
        elif not options.command:
            command, secrets = private_values.container_command(service, command, root, options)
        secrets |= private_values.secret_of_build(build.inputs.of_compose)
        return command, private_values.secrets_of_environment(service, options) | secrets

    def _steps(self) -> list[Step]:
        shell = Shell(self.variables | self._options.variables, self._script)
        return list(shell.steps(self._recipe.source, self.command))

    def _script(self, path: str) -> tuple[str, str] | None:
        if self._build is None or not path.endswith(".sh"):
            return None
        folder = self._build.project.folder
        name = file_of(folder, self._recipe, path)
        return (name, folder.text(name)) if name else None

    def _modules(self) -> Iterator[tuple[str, str]]:
        """The name and text of each module that the server imports."""
        if self._build is None:
            return
        folder = self._build.project.folder
        scripts = [word for step in self._steps() for word in step.words if word.endswith(".py")]
        files = [self._commands[0].file] if self._commands else [file_of(folder, self._recipe, one) for one in scripts]
        for file in filter(None, files):
            yield from ((name, folder.text(name)) for name in reached(folder, file, self.variables.values()))

    def _of_image(self) -> Iterator[Finding]:
        source, check = self._recipe.source, self._config.healthcheck or {}
        if check.get("Test") not in (None, [], ["NONE"]):
            text = "HEALTHCHECK is not run: set a health path with `idunno config NAME --health PATH`"
            yield Finding(Kind.SETTING, source, text, Remedy(health_path=True))

    def _of_service(self, supplied: Collection[str]) -> Iterator[Finding]:
        if self._build is None or self._service is None:
            return
        folder = self._build.project.folder
        service = self._service.declared or self._service  # the image applies its own ENV and WORKDIR
        source = service.source
        for name, value in service.env.items():
            if name not in supplied and self.variables.get(name) != value:
                text = f"the variable {name} is not set: if the app needs it, add `--env` or `--secret`"
                yield Finding(Kind.VARIABLE, source, text, subject=name)
        yield from () if self._options.env_file else lacking_env_files(service, folder.root)
        if service.workdir not in ("/", self._recipe.workdir):
            text = f"the working directory is not {service.workdir}: set WORKDIR in the Dockerfile"
            yield Finding(Kind.SETTING, source, text)
        for volume in service.volumes:
            if not mounted_code(source, volume, folder.files) or lacks_code(self._recipe):
                yield from unmounted(source, volume, self._config.working_dir or "/", folder.files, in_container=True)


def expected_config(build: Build | None) -> RunConfig:
    """What a dry run knows of the image."""
    if build is None:
        return RunConfig()
    recipe = build.recipe
    has_check = any(re.match(r"(?i)HEALTHCHECK\s+(?!NONE)\S", line) for line in lines_of(build.text))
    return RunConfig(
        entrypoint=list(recipe.entrypoint),
        cmd=list(recipe.command),
        env=[f"{name}={value}" for name, value in recipe.env.items()],
        working_dir=recipe.workdir,
        healthcheck={"Test": ["CMD"]} if has_check else None,
    )
