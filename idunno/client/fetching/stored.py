"""Reads and writes the fetched files of versions in the cluster."""

from __future__ import annotations

import io
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from idunno.base.errors import NotFound, PermissionDenied
from idunno.base.tasks import in_thread
from idunno.client.connection.base import TRANSFER_S, Base
from idunno.client.files.files import discard, get_file, put_file, read_file
from idunno.client.files.local_files import replacing_aside
from idunno.client.files.transfer import Progress, Tally, several, sink_of
from idunno.coordinator.state_machine.schema.names import private_directory
from idunno.models.fetched.fitting import hash_of
from idunno.models.fetched.record import FETCHED_FOLDER, INDEX_PATH, Index, index_in
from idunno.models.kinds import size_text
from idunno.planner.runs.options import ProjectOptions
from idunno.scheduler.api.applications import APPLICATIONS, ListApplications, StoredModel
from idunno.scheduler.api.calls import FileVersion
from idunno.sdfs.core.api import REUSE, Reuse

if TYPE_CHECKING:
    from idunno.models.fetched.archives import FetchedFiles


def has_fetched(stored: StoredModel | None) -> bool:
    return stored is not None and any(file.path == INDEX_PATH for file in stored.private_files)


async def index_of(client: Base, stored: StoredModel) -> Index:
    """Of a version with fetched files. Raises PermissionDenied, InvalidArgument."""
    file = _index_file(stored)
    return index_in(await read_file(client, file.name, client._deadline(), file.version))


async def other_fetcher(client: Base, stored: StoredModel) -> str:
    """The user who has stored the fetched files; "" if that is the caller."""
    if stored.other_authors == []:
        return ""
    file = _index_file(stored)
    owner = (await client.file_client.stat(file.name, version=file.version)).owner
    return "" if owner == (await client._call(APPLICATIONS, ListApplications())).asker else owner


def is_fetched_with(index: Index, options: ProjectOptions) -> bool:
    """Whether the files were fetched with these warm requests and models."""
    return index.warm == hash_of(options.warm) and set(index.only) == set(options.fetch_only)


async def is_fetched_as_declared(
    client: Base, stored: StoredModel, options: ProjectOptions, export: Path | None
) -> bool:
    """Whether the version obeys `fetch` and `warm` of a cluster file, or has the export's files."""
    if options.fetch is False:
        return not has_fetched(stored)
    if not options.fetches and export is None:
        return True
    if not has_fetched(stored):
        return False
    try:
        index = await index_of(client, stored)
    except PermissionDenied:  # this user could not deploy it either
        return True
    if export is None or options.fetches:
        return is_fetched_with(index, options)
    return index == index_in(await in_thread((export / INDEX_PATH).read_bytes))


async def export_fetched(client: Base, stored: StoredModel, folder: Path) -> None:
    """A container's archives are in its image. Raises PermissionDenied, OSError."""
    if not has_fetched(stored):
        return
    index = await index_of(client, stored)
    wanted = {INDEX_PATH, *(() if index.is_container else map(index.path_of, index.archives))}
    (folder / FETCHED_FOLDER).mkdir(parents=True, exist_ok=True)
    for file in stored.private_files:
        if file.path in wanted:
            async with replacing_aside(folder / file.path, private=True) as output:
                deadline = client._deadline(TRANSFER_S)
                await get_file(client, file.name, sink_of(output), deadline=deadline, version=file.version)


def _index_file(stored: StoredModel) -> FileVersion:
    return next(file for file in stored.private_files if file.path == INDEX_PATH)


class FetchedUpload:
    """Stores them for one deploy, as ImageUpload stores layers."""

    def __init__(self, client: Base, model: str, request: str, fetched: FetchedFiles) -> None:
        self._client, self._index = client, fetched.index
        self._folder = f"{private_directory(model)}{request}/"
        self._local = {self._name_of(archive.digest): archive.path for archive in fetched.archives}
        self._names = sorted({*map(self._name_of, fetched.reused), *self._local})

    async def store(self, inform: Callable[[str], None], progress: Progress | None) -> list[FileVersion]:
        """After an error, call `discard`. Raises NotFound if reused files are gone."""
        reused = (await self._client._call(REUSE, Reuse(self._names))).files
        versions = {file.name: file.version for file in reused}
        new = [name for name in self._names if name not in versions]
        if not self._local.keys() >= set(new):
            raise NotFound("the cluster has lost the files that were fetched earlier: add `--fetch`")
        size = sum(self._local[name].stat().st_size for name in new)
        if new:
            inform(f"fetched files: sending {size_text(size)}")
        tally = Tally(progress, size)
        for name in new:
            versions[name] = await self._put(self._local[name], name, tally.part())
        index_name = self._folder + INDEX_PATH
        versions[index_name] = await self._put(io.BytesIO(msgspec.json.encode(self._index)), index_name, None)
        return [FileVersion(name.removeprefix(self._folder), name, version) for name, version in versions.items()]

    async def discard(self) -> None:
        await several((0, partial(discard, self._client, name)) for name in (*self._names, self._folder + INDEX_PATH))

    def _name_of(self, digest: str) -> str:
        return self._folder + self._index.path_of(digest)

    async def _put(self, content: Path | io.BytesIO, name: str, progress: Progress | None) -> int:
        deadline = self._client._deadline(TRANSFER_S)
        return (await put_file(self._client, content, name, deadline=deadline, system=True, progress=progress)).version
