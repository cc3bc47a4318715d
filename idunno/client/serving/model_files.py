# Finds and stores the files of a model that a user deploys. The model kind determines which files
# these are (models/kinds).
from __future__ import annotations

import asyncio
import io
import os
from collections.abc import Callable, Sequence
from functools import partial

from idunno.base.errors import IdunnoError, InvalidArgument, NotFound
from idunno.base.ids import check_file_name
from idunno.client.connection.base import Base, Deadline
from idunno.client.files.files import discard, put_file
from idunno.client.files.transfer import Progress, Tally, several
from idunno.client.hub.downloads import STALL_S, download
from idunno.client.hub.sources import source_of, suggestion
from idunno.client.serving.servers import servers
from idunno.models.examples import example_or_path
from idunno.models.kinds import FoundModel, upstream
from idunno.models.kinds.interface import ModelFile
from idunno.models.kinds.repositories import Choices
from idunno.models.projects.options import ProjectOptions
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion
from idunno.scheduler.api.calls import GET_MODEL, FileVersion, GetModel


def new_owner_in_words(model: str, old: str, new: str, *, is_later: bool = False) -> str:
    if is_later:
        return f"{model} belongs to {old}, but passes to {new} once this version serves"
    return f"{model} has passed from {old} to {new}, who is now its owner"


async def owner_of(client: Base, model: str) -> str:
    """Empty if the model is not deployed."""
    try:
        return (await client._call(GET_MODEL, GetModel(model))).owner
    except NotFound:
        return ""


async def displaced_owner(client: Base, model: str) -> str:
    """Who would lose the model if this client deployed it, or an empty string."""
    try:
        stored = await client._call(STORED_MODEL, ByVersion(model))
    except NotFound:
        return ""
    return stored.owner if stored.changes_owner else ""


async def find_model(
    client: Base,
    path: str | os.PathLike[str],
    api: str,
    choices: Choices,
    project: ProjectOptions,
    report: Callable[[str], None],
    downloaded: Callable[[int, int], None] | None,
) -> FoundModel:
    """The files of a model on this machine or on the hub, or the settings of a server."""
    from idunno.models.projects.find import find_project

    if upstream.is_source(path) or source_of(path) is not None:
        project.refuse_for("a model of the hub, or a server")
    if upstream.is_source(path):
        return servers(str(path), api, choices)
    if (source := source_of(path)) is None:
        try:
            return await asyncio.to_thread(find_project, example_or_path(path), api, choices, project)
        except FileNotFoundError as error:
            is_url = str(path).startswith(("http:", "https:"))
            if hint := "write openai:URL for an OpenAI-compatible server" if is_url else suggestion(path):
                error.strerror = f"{error.strerror} ({hint})"
            raise
    if api:
        raise InvalidArgument(f"{source} has one entry point: name none")
    stall_s = client._deadline(STALL_S).total_s
    return await download(source, source.added_to(choices), stall_s, report, downloaded)


async def put_model(
    client: Base, model: str, request: str, found: FoundModel, deadline: Deadline, progress: Progress | None
) -> list[FileVersion]:
    """Store all files of a model, or none."""
    tally = Tally(progress, sum(file.size for file in found.files))
    names = [check_file_name(f".idunno/models/{model}/{request}/{file.name}", system=True) for file in found.files]

    async def put(file: ModelFile, name: str) -> FileVersion:
        content = file.path or io.BytesIO(file.content)
        response = await put_file(client, content, name, deadline=deadline, system=True, progress=tally.part())
        return FileVersion(path=file.name, name=name, version=response.version)

    todo = [(file.size, partial(put, file, name)) for file, name in zip(found.files, names, strict=True)]
    try:
        return await several(todo)
    except BaseException:  # no deploy names these files yet, so all can go
        if len(names) > 1:
            await several((0, partial(discard, client, name)) for name in names)
        raise


async def discard_model(client: Base, files: Sequence[FileVersion], error: IdunnoError) -> None:
    """Delete a model's files after `error` refused its deploy."""
    await several((0, partial(discard, client, file.name, error)) for file in files)
