# Stores the files of a model for a deploy or a training, and its description. Tells who owns it.
from __future__ import annotations

import io
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from idunno.base.errors import IdunnoError, InvalidArgument, NotFound
from idunno.base.ids import check_file_name
from idunno.client.connection.base import REQUEST_S, Base, Deadline
from idunno.client.files.files import Files, discard, put_file
from idunno.client.files.transfer import Progress, Tally, several
from idunno.models.signature import DESCRIPTION_CHARACTERS_MAX
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion
from idunno.scheduler.api.calls import GET_MODEL, FileVersion, GetModel
from idunno.sdfs.client.file_client import source_of

if TYPE_CHECKING:
    from idunno.models.kinds import FoundModel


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


async def confirm_taking(client: Base, model: str, *, yes: bool) -> None:
    """Before a version that would change the model's owner. Raises Conflict."""
    if not yes and (owner := await displaced_owner(client, model)):
        client._confirm(f"take {model} from {owner}, who keeps it with `--keep-owner`", yes=False)


async def put_model(
    client: Base, model: str, request: str, found: FoundModel, deadline: Deadline, progress: Progress | None
) -> list[FileVersion]:
    """Store all files of a model, or none."""
    from idunno.models.kinds.interface import ModelFile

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


def without_settings(files: Sequence[FileVersion]) -> list[FileVersion]:
    """A version's files, except those that a deploy of a single file may store with it."""
    from idunno.models import model_toml
    from idunno.models.kinds.files import ENTRY, REQUIREMENTS

    return [file for file in files if file.path not in (ENTRY, REQUIREMENTS, model_toml.NAME)]


async def discard_model(client: Base, files: Sequence[FileVersion], error: IdunnoError | None = None) -> None:
    """Delete a model's files after `error` refused its deploy, or before that was sent."""
    await several((0, partial(discard, client, file.name, error)) for file in files)


def check_description(text: str) -> str:
    """Raises InvalidArgument."""
    if len(text) > DESCRIPTION_CHARACTERS_MAX:
        raise InvalidArgument(f"a description has at most {DESCRIPTION_CHARACTERS_MAX} characters, not {len(text)}")
    return text


async def describe(client: Files, model: str, text: str) -> None:
    """Store a model's free-text description. Its owner and admins may."""
    from idunno.coordinator.state_machine.schema.names import description_name  # it would slow every command

    content, name = check_description(text).encode(), description_name(model)
    await client.file_client.put(source_of(content), name, size=len(content), system=True, timeout_s=REQUEST_S)


async def description(client: Files, model: str) -> str | None:
    """None if the model has no description."""
    from idunno.coordinator.state_machine.schema.names import description_name

    name = description_name(model)
    try:
        content = await client.file_client.read(await client.stat(name), 0, 4 * DESCRIPTION_CHARACTERS_MAX)
    except NotFound:
        return None
    return bytes(content).decode(errors="replace")
