"""The step of a deploy that turns a path, a URL or a fitted object into a version's files."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.client.connection.base import Base
from idunno.client.deploy.container_choice import choose_container
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.client.hub.downloads import STALL_S, download
from idunno.client.hub.sources import source_of, suggestion
from idunno.client.serving.predictions import encoded
from idunno.client.sources import models as sources
from idunno.client.sources.provenance import Resolved
from idunno.features.expect.client import read_expectation
from idunno.features.notebook.client import save_object
from idunno.features.notebook.client.gate import Check
from idunno.features.secrets.client.deploying import Provisions
from idunno.models import objects
from idunno.models.examples import example_or_path
from idunno.models.findings import check_settled
from idunno.models.kinds import FoundModel, upstream
from idunno.models.kinds.files import made_file
from idunno.models.requirements.python_choice import PythonChoice
from idunno.planner.packages.own_python import with_choice
from idunno.planner.runs.options import ProjectOptions

if TYPE_CHECKING:
    from idunno.planner.builds.build import Build

NO_PROJECT: Final = "a model of the hub, or a server"


@dataclass(frozen=True, slots=True)
class Source:
    """The files of a new version, and where they come from."""

    found: FoundModel
    resolved: Resolved
    project: ProjectOptions  # with all that a suggested command repeats
    origin: str = ""  # the `source` that the version records
    fingerprint: str = ""
    checks: Sequence[Check] = ()  # it serves only after these have passed
    build: Build | None = None  # of its image

    @property
    def is_declared(self) -> bool:
        """Whether a cluster file asks for it."""
        return not self.resolved.inherits_needs


def with_locality(client: Base, request: DeployRequest) -> DeployRequest:
    """Marks a project that a node deploys for somebody else."""
    is_unattended = isinstance(request.path, Resolved) and request.path.is_unattended
    return replace(request, project=replace(request.project, is_local=client._may_build and not is_unattended))


async def find_source(
    client: Base, request: DeployRequest, provisions: Provisions, listener: Listener, copies: AsyncExitStack
) -> Source:
    """The source of the request. Files that are downloaded or saved last as long as `copies`."""
    is_container = await choose_container(client, request)
    expectation = None
    checks: list[Check] = []
    if request.expect is not None:
        expectation = await read_expectation(client, request.expect, encoded, listener.warn)
        checks.append(expectation.check)

    if not isinstance(request.path, str | os.PathLike | Resolved):
        replace(request.project, python="").refuse_for("a fitted object")
        found, check = await save_object(
            client, request.path, request.example, request.api, request.choices, copies, encoded, listener.inform
        )
        python = request.project.python
        choice = PythonChoice.given(python) if python else PythonChoice.of_object(objects.PYTHON)
        found = replace(found, files=await asyncio.to_thread(with_choice, found.files, choice))
        return Source(found, Resolved(""), request.project, checks=[check, *checks])
    if request.example is not None:
        raise InvalidArgument(
            "`example` is for a fitted object: a saved model names one in its model.toml, or takes `expect`"
        )

    resolved = sources.with_options(await sources.resolve(client, request.path), request.project)
    provisions.check_source(resolved.source)
    project = project_at(resolved, request, provisions)
    if is_container:
        from idunno.client.deploy.containers import find_container  # it would slow other deploys

        expected = await asyncio.to_thread(expectation.table.files) if expectation else []
        request = replace(request, project=project)
        found, fingerprint, build = await find_container(client, resolved, request, expected, listener, copies)
        return Source(found, resolved, replace(project, container=True), resolved.source, fingerprint, checks, build)
    found = await find_files(client, resolved, replace(request, project=project), listener, copies)
    check_settled(found.findings)
    if expectation is not None:
        found = await asyncio.to_thread(expectation.table.withheld_from, found)
    origin, fingerprint = await sources.provenance(resolved, found, request.api, request.choices)
    return Source(found, resolved, project, origin, fingerprint, checks)


def project_at(resolved: Resolved, request: DeployRequest, provisions: Provisions) -> ProjectOptions:
    """The request's options, with what discovery must know of the rest of the deploy."""
    path = resolved.source or str(resolved.path)
    return replace(
        request.project,
        model=request.model,
        path=path,
        access=provisions.access,
        config=provisions.config,
        previous=provisions.previous,
        is_local=request.project.is_local and not sources.is_remote(resolved.path),
    )


async def find_files(
    client: Base, resolved: Resolved, request: DeployRequest, listener: Listener, copies: AsyncExitStack
) -> FoundModel:
    """The files at a place. Each kind of place has a branch here."""
    path = resolved.path
    if sources.is_remote(path):
        fetched = sources.fetched(client, resolved, request.api, request.choices, listener.downloaded, request.project)
        return await copies.enter_async_context(fetched)
    if upstream.is_source(path):
        return _of_servers(str(path), request)
    if (repository := source_of(path)) is not None:
        request.project.refuse_for(NO_PROJECT)
        if request.api:
            raise InvalidArgument(f"{repository} has one entry point: name none")
        stall_s = client._deadline(STALL_S).total_s
        choices = repository.added_to(request.choices)
        return await download(repository, choices, stall_s, listener.warn, listener.downloaded)
    return await asyncio.to_thread(find_local_files, path, request)


def find_local_files(path: str | Path, request: DeployRequest) -> FoundModel:
    """The files of a model or project on this machine. Raises InvalidArgument, OSError."""
    from idunno.planner.projects.find import find_project  # it would slow every command

    try:
        return find_project(example_or_path(path), request.api, request.choices, request.project)
    except FileNotFoundError as error:
        is_url = str(path).startswith(("http:", "https:"))
        hint = "write openai:URL for an OpenAI-compatible server" if is_url else suggestion(path)
        if hint:
            error.strerror = f"{error.strerror} ({hint})"
        raise


def _of_servers(urls: str, request: DeployRequest) -> FoundModel:
    request.project.refuse_for(NO_PROJECT)
    if request.api:
        raise InvalidArgument("a server has no entry point: name a task to choose its endpoints")
    content = msgspec.json.encode(upstream.of_source(urls, request.choices))
    return FoundModel(upstream.KIND, [made_file(upstream.FILE, content)])
