"""What a container version is made of, as far as that is known without an engine."""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.ids import check_no_login
from idunno.models import model_toml
from idunno.models.findings import Refusal
from idunno.models.hosted.needs import CPU, GPU, StatedNeeds
from idunno.models.kinds.files import toml_files
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.launch import Launch
from idunno.models.kinds.run_files import RunFiles
from idunno.planner.builds.build import Build, WhyPrivate, plan_build, refuse_build_inputs, refuse_writing_options
from idunno.planner.builds.moving import for_container
from idunno.planner.builds.places import EXPORTED_IMAGE, IMAGE, archive_in, is_dockerfile, is_export, is_image
from idunno.planner.projects.saved_models import unserved_script
from idunno.planner.runs.options import ProjectOptions, recorded_options

COMMAND_CHARS_MAX: Final = 8000
BUILD_ARGS_CHARS_MAX: Final = 32_000
_REFERENCE: Final = re.compile(
    r"([A-Za-z0-9][A-Za-z0-9.-]*(:\d+)?/)?[a-z0-9][a-z0-9._/-]{0,255}(:\w[\w.-]{0,127})?(@sha256:[0-9a-f]{64})?",
    re.ASCII,
)


@dataclass(frozen=True, slots=True)
class ContainerPlan:
    """It has one of `build`, `reference` and `archive`."""

    options: ProjectOptions
    files: list[ModelFile] = field(default_factory=list)  # model.toml, and what that names
    build: Build | None = None
    reference: str = ""
    archive: Path | None = None
    exported: Launch | None = None  # of the version that `export` has written with the archive


def plan_container(path: str | Path, options: ProjectOptions, why_private: WhyPrivate) -> ContainerPlan:
    """Raises InvalidArgument, OSError."""
    _check_options(options)
    _check_arguments(options)
    _check_build_inputs(options)
    plan = _of_image(str(path), options) if is_image(path) else _of_path(Path(path), options, why_private)
    if plan.build is None:
        refuse_writing_options(options, "an image that is already built", "omit it")
        refuse_build_inputs(options, "an image that is already built")
        _check_keeps_start(plan)
        if options.rebuild:
            raise InvalidArgument("`--rebuild` does not apply to an image that is already built: omit it")
    for file in plan.files:
        if file.path is not None and (why := why_private(file.name, file.path)):
            raise InvalidArgument(
                f"model.toml names {file.name}, so it would be uploaded, but it is private ({why}): use another file"
            )
    return plan


def _check_keeps_start(plan: ContainerPlan) -> None:
    """A built image has no Procfile to read. An exported one has its release in its start."""
    has_release = plan.exported and recorded_options(plan.exported.container).release and not plan.options.command
    if plan.options.release or (has_release and plan.options.release is False):
        flag = "--release" if plan.options.release else "--no-release"
        raise InvalidArgument(
            f"{flag} does not apply to an image that is already built: give its whole start with `--command`"
        )


def _check_options(options: ProjectOptions) -> None:
    if not isinstance(options.release, bool | None):
        raise InvalidArgument("`release` is a switch: give True, and write the step into the Procfile")
    if options.relax:
        raise InvalidArgument("--relax does not apply to a container, whose own installer takes any pin: omit it")
    if type(options.port) is not int or not 0 <= options.port < 65536:
        raise InvalidArgument(f"--port is {options.port!r}: give the server's TCP port, from 1 to 65535")
    command = options.command
    if not isinstance(command, str) or command.isspace() or "\0" in command or len(command) > COMMAND_CHARS_MAX:
        raise InvalidArgument(
            f"--command is no command line: give one text of at most {COMMAND_CHARS_MAX:,} characters"
        )
    try:
        shlex.split(command)
    except ValueError as error:
        raise InvalidArgument(f"--command cannot be read ({error}): write it as for a shell") from None


def _check_arguments(options: ProjectOptions) -> None:
    arguments = options.arguments
    if not all(map(_is_text, arguments)) or len(" ".join(arguments)) > COMMAND_CHARS_MAX:
        raise InvalidArgument(f"the arguments after `--` must be text, of at most {COMMAND_CHARS_MAX:,} characters")
    check_no_login("an argument", *arguments)
    if options.command and arguments:
        raise InvalidArgument(
            "--command replaces the entry point, which the arguments after `--` are for: add them to that line, or omit it"
        )
    if options.command.lstrip().startswith("-"):
        meant = replace(options, command="", arguments=tuple(shlex.split(options.command)))
        raise InvalidArgument(
            "--command replaces the image's ENTRYPOINT, so it must begin with a program: to keep that, give its "
            f"arguments after `--`\n\n{meant.deploy_command()}"
        )


def _check_build_inputs(options: ProjectOptions) -> None:
    """It quotes no invalid name, which may be a misplaced value."""
    if not _is_text(options.target):
        raise InvalidArgument("--target is not text: give the name of a stage")
    for name, value in options.build_args.items():
        if not (isinstance(name, str) and re.fullmatch(r"[A-Za-z_][A-Za-z0-9_.-]{0,127}", name)):
            raise InvalidArgument("a build argument has no valid name: write NAME=VALUE, or only NAME")
        if value is not None and not _is_text(value):
            raise InvalidArgument(f"the build argument {name} is not text: give a string")
        check_no_login("a build argument", name, value or "")
    if sum(len(name) + len(value or "") for name, value in options.build_args.items()) > BUILD_ARGS_CHARS_MAX:
        raise InvalidArgument(f"the build arguments have over {BUILD_ARGS_CHARS_MAX:,} characters: copy a file instead")


def _is_text(word: object) -> bool:
    return isinstance(word, str) and not re.search(r"[\0\ud800-\udfff]", word)


def _of_image(source: str, options: ProjectOptions) -> ContainerPlan:
    if (archive := archive_in(source)) is not None:
        if archive.is_dir():
            raise InvalidArgument(
                f"{archive} is a folder: give an archive of `podman save`, or build it with --container"
            )
        archive.stat()
        return ContainerPlan(options, toml_files(archive.with_suffix(".toml")), archive=archive)
    reference = source.removeprefix(IMAGE)
    if not _REFERENCE.fullmatch(reference):  # it is not quoted, since it may have a password
        raise InvalidArgument("that is not the name of an image: write image:REGISTRY/NAME:TAG, or image:./FILE.tar")
    return ContainerPlan(options, reference=reference)


def _of_path(path: Path, options: ProjectOptions, why_private: WhyPrivate) -> ContainerPlan:
    path.stat()  # first, so that a missing file is reported as missing
    if is_export(path):
        return _of_export(path, options)
    if not path.is_dir() and not is_dockerfile(path):
        raise _not_a_project(path, options)
    build = plan_build(path, options, why_private)
    files = toml_files(build.context.root / model_toml.NAME) or toml_files(build.project.folder.root / model_toml.NAME)
    gpus = options.gpus_with(RunFiles.among(files).toml.needs)
    if gpus != build.project.folder.gpus:  # the context has a model.toml of its own
        build = plan_build(
            path, replace(options, needs=StatedNeeds(device=GPU if gpus else CPU, gpus=gpus)), why_private
        )
    return ContainerPlan(options, files, build)


def _of_export(folder: Path, options: ProjectOptions) -> ContainerPlan:
    launch = RunFiles.in_folder(folder).launch
    options = options.with_engine_of(recorded_options(launch.container))
    route = options.route or ("" if options.choices.task else launch.route)
    options = replace(options, route=route, env={**launch.env, **options.env})
    files = toml_files(folder / model_toml.NAME)
    return ContainerPlan(options, files, archive=folder / EXPORTED_IMAGE, exported=launch)


def _not_a_project(file: Path, options: ProjectOptions) -> InvalidArgument:
    if archive_in(IMAGE + file.name) is not None:
        how, options = "deploy a saved image as", replace(options, path=f"{IMAGE}{file}")
    elif file.suffix == ".py":
        how, options = "deploy its project", replace(options, path=str(file.parent))
        if unserved_script(file) and not options.command:  # an API beside it would be served instead
            options = for_container(replace(options, web=file.name))
    else:
        how, options = "deploy a model file without one", replace(options, container=False)
    return Refusal.offering(
        f"a container is built from a folder or a Dockerfile, and {file} is neither: {how}", [options.offer()]
    )
