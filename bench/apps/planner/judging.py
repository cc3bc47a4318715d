"""Plans a printed command, and compares that plan with the owner's instructions."""

from __future__ import annotations

import os
import posixpath
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import chdir
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import click

from bench.apps.planner.listing import Instructions, Server
from idunno.base.errors import IdunnoError
from idunno.cli.commands.deploy import deploy
from idunno.cli.common.project_options import project_of
from idunno.features.config.cli import config
from idunno.models.images.config import RunConfig
from idunno.planner.builds.build import Build
from idunno.planner.builds.launches import ContainerStart
from idunno.planner.builds.places import implies_container
from idunno.planner.builds.plans import ContainerPlan, plan_container
from idunno.planner.projects.survey import surveying
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.recipes import Dockerfile, Recipe


def mismatches(server: Server, folder: Path, commands: Sequence[str]) -> list[str]:
    """How the commands differ from the nearest of the owner's instructions; [] if they do not."""
    if not commands:
        return ["no command is printed"]
    with chdir(folder), patch.dict(os.environ, clear=True), surveying():
        try:
            options = _options_of(commands[-1])
            if not (options.container or implies_container(options.path)):
                return ["it stays in the sandbox"]
            plan = plan_container(options.path, replace(options, container=True), lambda name, path: "")
            volumes = [path for line in commands[:-1] for path in _parsed(config, line)["volumes"]]
        except (IdunnoError, OSError, click.ClickException) as error:
            return [f"the command is refused: {error}"]
        ways = [one for one in (server, *server.alternative) if _has_source(plan, one)]
        if not ways:
            return [f"Dockerfile: {_source_of(plan)}, not {server.dockerfile}"]
        return min((list(_differences(plan, volumes, one)) for one in ways), key=len)


def _parsed(command: click.Command, line: str) -> dict:
    return command.make_context(command.name, shlex.split(line, comments=True)[2:]).params


def _options_of(line: str) -> ProjectOptions:
    given = _parsed(deploy, line)
    return replace(project_of(given), path=given["path"], arguments=given["arguments"])


def _source_of(plan: ContainerPlan) -> str:
    """The name of its image, or the path of its Dockerfile."""
    if plan.build is None:
        return plan.reference
    project = plan.build.project
    return os.path.relpath(project.folder.root / project.dockerfile) if project.dockerfile else "a generated one"


def _has_source(plan: ContainerPlan, expected: Instructions) -> bool:
    if plan.build is None:
        return _short(plan.reference) == _short(expected.image)
    return _source_of(plan) == expected.dockerfile


def _short(image: str) -> str:
    return image.removeprefix("docker.io/").removesuffix(":latest")


def _differences(plan: ContainerPlan, volumes: Sequence[str], expected: Instructions) -> Iterator[str]:
    text = Path(expected.dockerfile).read_text("utf-8") if expected.dockerfile else ""
    theirs = Dockerfile("", text, expected.build_args)
    image = theirs.needed_for(expected.target)[-1].recipe
    if plan.build is not None:
        yield from _of_build(plan.build, theirs, expected)
    yield from _of_command(plan, image, expected)
    paths = {posixpath.normpath(posixpath.join(image.workdir, path)) for path in volumes}
    if others := paths.difference(map(posixpath.normpath, expected.volumes)):
        yield f"volumes: {sorted(others)}, which its owner does not mount"


def _of_build(build: Build, theirs: Dockerfile, expected: Instructions) -> Iterator[str]:
    """It makes no difference to name the last stage, or to give an argument its default."""
    if (context := os.path.relpath(build.context.root)) != expected.context:
        yield f"context: {context}, not {expected.context}"
    stages = theirs.needed_for(expected.target)
    if theirs.needed_for(build.inputs.target)[-1] is not stages[-1]:
        yield f"target: {build.inputs.target!r}, not {expected.target!r}"
    defaults = Dockerfile("", build.text, {})
    if _effective(build.inputs.arguments, defaults) != _effective(expected.build_args, defaults):
        yield f"build arguments: {dict(build.inputs.arguments)}, not {expected.build_args}"


def _effective(arguments: Mapping[str, str], plain: Dockerfile) -> dict[str, str]:
    """Without those that the Dockerfile does not declare, or that repeat its defaults."""
    defaults = {item for stage in (plain._preamble, *plain.stages) for item in stage.arguments.items()}
    return {name: value for name, value in arguments.items() - defaults if name in plain.declared}


def _of_command(plan: ContainerPlan, image: Recipe, expected: Instructions) -> Iterator[str]:
    run_config = RunConfig(entrypoint=list(image.entrypoint), cmd=list(image.command))
    ours = ContainerStart(run_config, plan.build, plan.options).command
    if expected.entrypoint:
        theirs = (*expected.entrypoint, *expected.command)
    else:
        theirs = (*image.entrypoint, *(expected.command or image.command))
    if ours != theirs:
        yield f"command: `{shlex.join(ours)}`, not `{shlex.join(theirs)}`"
