"""The step of a deploy that turns a project or an image into a container version."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import in_thread
from idunno.client.connection.base import Base
from idunno.client.containers.images import ImageMaker
from idunno.client.containers.progress import Progress
from idunno.client.containers.rebuilding import with_base_record, without_build
from idunno.client.containers.scratch import scratch_folder
from idunno.client.deploy.container_choice import path_of, remembered_note
from idunno.client.deploy.env_files import secrets_set_by
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.client.fetching.planning import export_at
from idunno.client.fetching.stored import has_fetched
from idunno.client.serving.image_files import known_layers
from idunno.client.serving.stored import serving_version
from idunno.client.sources.provenance import Resolved, fingerprint_of_files
from idunno.features.machines import client as machines
from idunno.models.findings import check_settled
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.web import WEB
from idunno.models.images.image import KnownLayers
from idunno.models.kinds import FoundModel, size_text
from idunno.models.kinds.files import ENTRY, made_file
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.repositories import Choices
from idunno.models.kinds.run_files import RunFiles
from idunno.models.kinds.upstream import engine_of
from idunno.planner.builds.build import Build
from idunno.planner.builds.plans import ContainerPlan, plan_container
from idunno.planner.builds.versions import container_version, recorded_flags
from idunno.planner.projects.private_files import CREDENTIALS
from idunno.planner.projects.sending import summary
from idunno.planner.projects.survey import in_this_survey
from idunno.scheduler.api.applications import StoredModel


def container_plan(path: str | Path, request: DeployRequest, expected: Iterable[Path] = ()) -> ContainerPlan:
    """`expected`: the files of `--expect`. Raises InvalidArgument, OSError."""
    try:
        return _checked_plan(path, request, expected)
    except InvalidArgument as error:
        if note := remembered_note(request):  # its user may not have meant a container
            error.args = (f"{note}.\n{error}",)
        raise


def _checked_plan(path: str | Path, request: DeployRequest, expected: Iterable[Path]) -> ContainerPlan:
    options = replace(request.project, container=True, path=request.project.path or str(path), needs=request.needs)
    if request.api:
        raise InvalidArgument("a container takes no `--api`: omit that")
    if request.choices.task and options.route:
        raise InvalidArgument("`--route` and `--task` both say what a container does with rows: give only one")
    engine_of(request.choices)  # it is checked before the build
    options.check("", Choices())
    options = replace(options, choices=request.choices)
    private = {_identity(file): "--expect" for file in expected}
    if options.env_file is not None:
        private[_identity(options.env_file)] = "--env-file"
    return plan_container(path, options, partial(_why_private, private, options.config))


def stated_needs(plan: ContainerPlan, request: DeployRequest) -> StatedNeeds:
    return request.needs.before(RunFiles.among(plan.files).toml.needs)


async def find_container(
    client: Base,
    resolved: Resolved,
    request: DeployRequest,
    expected: Iterable[Path],
    listener: Listener,
    copies: AsyncExitStack,
) -> tuple[FoundModel, str, Build | None]:
    """The version, whose image lasts as long as `copies`, its fingerprint, and its build."""
    plan = await in_thread(in_this_survey(container_plan), resolved.path, request, expected)
    check_settled((await in_thread(container_version, plan, None)).findings)
    if note := remembered_note(request):
        listener.inform(note)
    needs = stated_needs(plan, request)
    if not resolved.inherits_needs:
        needs = needs.before(machines.NOTHING)
    architecture = await machines.container_architecture(
        client, request.model, needs, request.counts, is_trial=request.rollout.is_trial, warn=listener.warn
    )

    async def check_architecture(other: str) -> None:
        if other != architecture:  # some workers may have it
            await machines.check(client, request.model, StatedNeeds(container=other).before(needs))

    scratch, serving = copies.enter_context(scratch_folder()), await serving_version(client, request.model)
    if plan.build and (left_out := _left_out_note(plan.build)):
        listener.inform(left_out)
    if (made := await without_build(client, serving, plan, architecture, scratch, listener.inform)) is None:
        for text in _build_notes(plan.build) if plan.build else ():
            listener.inform(text)
        progress = Progress(listener.inform, listener.building)
        known = await _unneeded_layers(client, serving, request)
        maker = ImageMaker(architecture, scratch, progress, client._deadline, check_architecture, known)
        made = await with_base_record(await maker.make(plan, copies), plan, listener.inform)
    has_cuda = any(line.startswith("CUDA_VERSION=") for line in made.image.config.env or ())
    if has_cuda and not (request.needs.device or plan.options.gpus_with(needs)):
        listener.inform("the image has CUDA, but gets no GPU: if it needs one, an admin deploys it with `--device gpu`")
    found = await in_thread(container_version, plan, made.image, made.fingerprint)
    return found, await in_thread(version_fingerprint, plan, made.fingerprint), plan.build


async def _unneeded_layers(client: Base, serving: StoredModel | None, request: DeployRequest) -> KnownLayers:
    """None for a version with fetched files, whose place depends on the paths in all layers."""
    if request.project.fetches or has_fetched(serving) or export_at(path_of(request)):
        return {}
    return await known_layers(client, serving)


def version_fingerprint(plan: ContainerPlan, of_image: str) -> str:
    """It is known without a build. `of_image`: as in Container. Raises OSError."""
    defaults = container_version(plan, None).run_files.launch.defaults
    choices = of_image, plan.options.route, sorted(plan.options.env.items()), recorded_flags(plan), *defaults.items()
    return fingerprint_of_files(FoundModel(WEB, [*plan.files, made_file(ENTRY, ascii(choices).encode())]))


def _build_notes(build: Build) -> Iterator[str]:
    yield from build.notes()
    sizes = build.context.sizes()
    yield f"the build gets {len(sizes):,} {'file' if len(sizes) == 1 else 'files'} ({size_text(sum(sizes.values()))})"


def _left_out_note(build: Build) -> str:
    left_out = "; ".join(summary(build.context.left_out, build.context.sizes()))
    return f"left out: {left_out}; .dockerignore and {IGNORE} change that" if left_out else ""


def _why_private(private: dict[tuple[int, int], str], config: ModelConfig, name: str, path: Path) -> str:
    if why := private.get(_identity(path)):
        return why
    return CREDENTIALS if secrets_set_by(name, path, config) else ""


def _identity(path: Path) -> tuple[int, int]:
    """What all links to a file share."""
    status = os.stat(path)
    return status.st_dev, status.st_ino
