"""Unpacks the archives of versions' fetched files, and removes those that none needs.

Rule 1: An archive is unpacked once, into a folder that is named after its digest and its blocks.
        Only somebody who has the content can put the same blocks into a version.
Rule 2: The folder gets that name when it is verified, whole and synced. Others are removed.
Rule 3: It stays while a host holds it. It also stays while a version with it is in use anywhere,
        and so across a restart, unless another archive needs the room."""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import os
import shutil
from collections.abc import AsyncIterator, Callable, Sequence, Set
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from idunno.base.descriptors import sync_file_system
from idunno.base.errors import DiskFailed, IdunnoError, InvalidArgument, NoRoom
from idunno.base.os_errors import reason
from idunno.base.tasks import in_thread, is_set_within
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.fetched.record import ARCHIVES_MAX, INDEX_PATH, archive_path
from idunno.models.fetched.unpacking import unpack, unusable
from idunno.models.hosted.downloads import offline_variables
from idunno.sandbox.host import folders
from idunno.sandbox.host.limits import DISK_RESERVE, megabytes
from idunno.sdfs.client.file_client import FileClient, appending_to
from idunno.worker.core.process_spec import Fetched
from idunno.worker.hosting.model_code import Unresolvable
from idunno.worker.storage import stored_files
from idunno.worker.storage.fetched_view import FILES, LINKS
from idunno.worker.storage.model_files import is_fetched

log = logging.getLogger("idunno.worker")

COPIES: Final = 2
"""While an archive is unpacked: itself, and its files."""
INDEX_BYTES_READ: Final = 32 * 10**6
SWEEP_PAUSE_S: Final = 1.0
SWEEP_S: Final = 60.0
"""How often it checks whether the archives that only other workers use are still needed."""
READ_S: Final = 30.0


class FetchedStore:
    """The unpacked archives in a worker's `folder`."""

    def __init__(self, folder: Path, files: FileClient, cluster: Log) -> None:
        self._folder, self._files, self._cluster = folder, files, cluster
        self._held: list[str] = []  # a name for each archive of each host
        self._ready: set[str] = set()  # a version that has only these does not wait for the lock
        self._lock, self._released = asyncio.Lock(), asyncio.Event()

    @asynccontextmanager
    async def held(self, files: Sequence[ModelFile], on_step: Callable[[str], None]) -> AsyncIterator[Fetched]:
        """The fetched files among a version's, which stay until the exit. Raises IdunnoError."""
        archives = _archives_among(files)
        self._held += archives
        try:
            await self._add_missing(archives, on_step)
            index = b"" if archives else await self._index(files)  # a container has them in its image
            yield Fetched(tuple(str(self._folder / name) for name in archives), offline_variables(index))
        finally:
            for name in archives:
                self._held.remove(name)
            self._released.set()

    async def sweep_for_ever(self) -> None:
        while True:
            self._released.clear()
            try:
                await self.sweep()
            except (IdunnoError, OSError) as error:
                log.warning("unused fetched files not removed", extra={"error": str(error)})
            await is_set_within(self._released, SWEEP_S)
            await asyncio.sleep(SWEEP_PAUSE_S)

    async def sweep(self) -> None:
        """Remove what no version needs. Raises IdunnoError, OSError."""
        if await self._unheld():
            machine = await self._cluster.read(READ_S)  # a node that has just started knows no model yet
            async with self._lock:
                await self._remove_unheld(kept=_names_in_use(machine))

    async def _unheld(self) -> set[str]:
        names = await in_thread(lambda: {path.name for path in self._folder.glob("*")})
        return names.difference(self._held)

    async def _remove_unheld(self, kept: Set[str]) -> None:
        names = await self._unheld() - kept
        self._ready -= names
        for name in names:
            discarded = await in_thread((self._folder / name).rename, self._temporary())
            await in_thread(folders.remove, str(discarded))

    def _temporary(self) -> Path:
        return self._folder / f"work-{os.urandom(8).hex()}"

    async def _index(self, files: Sequence[ModelFile]) -> bytes:
        content = bytearray()
        for file in files:
            if file.path == INDEX_PATH and file.size <= INDEX_BYTES_READ:
                sink = appending_to(content)
                await self._files.fetch(file.blocks, sink, what=file.path, timeout_s=stored_files.STORE_S)
        return bytes(content)

    async def _add_missing(self, archives: dict[str, ModelFile], on_step: Callable[[str], None]) -> None:
        try:
            if len(archives) > ARCHIVES_MAX:
                raise unusable(f"they have more than {ARCHIVES_MAX} archives")
            for number, (name, file) in enumerate(archives.items(), 1):
                if name not in self._ready:
                    on_step(f"unpacking the fetched files ({number} of {len(archives)})")
                    async with self._lock:
                        await self._add(file, self._folder / name)
                        self._ready.add(name)
        except InvalidArgument as error:
            raise Unresolvable(str(error)) from None
        except OSError as error:
            raise DiskFailed(f"the worker cannot store fetched files ({reason(error)}): see `idunno doctor`") from error
        finally:
            on_step("")

    async def _add(self, file: ModelFile, target: Path) -> None:
        """After an error, the sweep removes what is left."""
        if await in_thread(target.exists):
            return
        await in_thread(self._folder.mkdir, 0o700, exist_ok=True)
        await self._make_room(COPIES * file.size + DISK_RESERVE)
        archive = self._temporary() / "archive.tar"
        await stored_files.fetch(self._files, file, str(archive))
        await in_thread(_unpack_verified, archive, file.path, target)

    async def _make_room(self, needed: int) -> None:
        if await self._free_bytes() < needed:
            await self._remove_unheld(kept=frozenset())
        if (free := await self._free_bytes()) < needed:
            raise NoRoom(
                f"unpacking the fetched files needs {megabytes(needed)} of free disk space, and the worker has "
                f"{megabytes(free)}: free some, or undeploy a model"
            )

    async def _free_bytes(self) -> int:
        return (await in_thread(shutil.disk_usage, self._folder)).free


def _unpack_verified(archive: Path, path_in_version: str, target: Path) -> None:
    with archive.open("rb") as file:
        if archive_path(hashlib.file_digest(file, "sha256").hexdigest()) != path_in_version:
            raise unusable("an archive does not match its digest")
    work = archive.parent
    (work / FILES).mkdir()
    (work / LINKS).write_text(json.dumps(unpack(archive, (work / FILES).joinpath)), encoding="ascii")
    archive.unlink()
    sync_file_system(str(work))
    work.rename(target)


def _archives_among(files: Sequence[ModelFile]) -> dict[str, ModelFile]:
    """By the names of their folders."""
    return {_name_of(file): file for file in files if is_fetched(file) and file.path != INDEX_PATH}


def _name_of(file: ModelFile) -> str:
    return hashlib.sha256(" ".join([file.path, *(block.block for block in file.blocks)]).encode()).hexdigest()


def _names_in_use(machine: ClusterStateMachine) -> set[str]:
    """Those of the versions that serve, are about to, or run a job."""
    models = {record.model for record in machine.registry.all_versions()}
    versions = [record for model in models for record in machine.versions_in_use(model)]
    return {name for record in versions for name in _archives_among(record.files)}
