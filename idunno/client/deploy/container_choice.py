"""Decides whether a deploy makes a container version, and for which device."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import replace

from idunno.base.errors import InvalidArgument, NotFound, PermissionDenied
from idunno.client.connection.base import Base
from idunno.client.deploy.request import DeployRequest
from idunno.client.serving.image_python import serving_python
from idunno.client.serving.stored import serving_version
from idunno.client.sources.provenance import Resolved
from idunno.models.hosted.needs import ANY_NODE
from idunno.planner.builds.places import implies_container
from idunno.planner.runs.options import flag_name
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion


async def remembers_container(client: Base, model: str) -> bool:
    """Whether the newest version of the name has one."""
    with suppress(NotFound):  # the model is new
        stored = await client._call(STORED_MODEL, ByVersion(model))
        if stored.versions and stored.versions[-1] != stored.settings.version:
            with suppress(NotFound):  # it has just been dropped
                stored = await client._call(STORED_MODEL, ByVersion(model, stored.versions[-1]))
        return bool(stored.needs.container)
    return False


async def with_device(client: Base, request: DeployRequest) -> DeployRequest:
    """Tells the planner the device of the flags, and the one that the version would inherit."""
    inherits = not isinstance(request.path, Resolved) or request.path.inherits_needs
    serving = await serving_version(client, request.model) if inherits else None
    inherited = ANY_NODE
    # As on the scheduler, a version that has never served passes nothing on.
    if serving is not None and not serving.has_failed_to_start and serving.history.coming != serving.settings.version:
        inherited = serving.needs
    return replace(request, project=replace(request.project, needs=request.needs, inherited=inherited))


async def with_serving_python(client: Base, request: DeployRequest) -> DeployRequest:
    """Tells the planner the Python that a build should keep."""
    python = await serving_python(client, request.model, ends_flags=request.project.reset)
    return replace(request, project=replace(request.project, serving_python=python))


async def choose_container(client: Base, request: DeployRequest) -> bool:
    """Raises InvalidArgument, and PermissionDenied in a process of a node."""
    is_open = request.project.container is None and not request.project.reset
    is_remembered = is_open and await remembers_container(client, request.model)
    is_unattended = isinstance(request.path, Resolved) and request.path.is_unattended
    if client._may_build and not is_unattended:
        return is_container(request, is_remembered=is_remembered)
    if is_remembered or request.project.container or implies_container(path_of(request)):
        raise PermissionDenied(
            f"{request.model} would run in a container, but a node builds and pulls no images: run `idunno deploy` on "
            "your own machine, where `--no-container` ends a deployment's use of containers"
        )
    return is_container(request, is_remembered=False)


def is_container(request: DeployRequest, *, is_remembered: bool) -> bool:
    """Raises InvalidArgument for options and sources that contradict each other."""
    path, wanted = path_of(request), request.project.container
    if implies_container(path):
        if wanted is False:
            raise InvalidArgument("an image or a Dockerfile always runs in a container: omit `--no-container`")
        return True
    if not (is_remembered if wanted is None else wanted):
        if flags := replace(request.project, python="").container_flags():
            raise InvalidArgument(f"{flag_name(flags[0][0])} is for a container: add `--container`, or omit it")
        if request.project.rebuild:
            raise InvalidArgument("`--rebuild` is for a container: add `--container`, or omit it")
        return False
    if not _is_local(path):
        how = "omit `--container`" if wanted else f"add `--no-container`, since {request.model} remembers `--container`"
        raise InvalidArgument(f"a container is built from a project on this machine: deploy its folder, or {how}")
    return True


def remembered_note(request: DeployRequest) -> str:
    """For a container version: says why it is one, unless the request does."""
    if request.project.container or implies_container(path_of(request)):
        return ""
    return f"{request.model} runs in a container, as its last version does; `--no-container` ends that"


def path_of(request: DeployRequest) -> object:
    return request.path.path if isinstance(request.path, Resolved) else request.path


def _is_local(path: object) -> bool:
    if isinstance(path, str):
        return os.path.exists(path) or not re.match(r"[\w+-]{2,}:", path)
    return isinstance(path, os.PathLike)
