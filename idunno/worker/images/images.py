"""Gives each version its image, and removes the images that none needs.

Rule 1: An image stays while a host holds it. It also stays while a version with it is in use
        anywhere, and so across a restart, unless another image needs the room.
Rule 2: One image is loaded or removed at a time. A version whose image is here does not wait."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Container, Sequence
from contextlib import asynccontextmanager
from typing import Final

from idunno.base.causes.cause import Why
from idunno.base.errors import DiskFailed, IdunnoError, NoRoom
from idunno.base.os_errors import reason
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.images.paths import config_path
from idunno.sandbox.host.limits import DISK_RESERVE, megabytes
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.images.missing_layers import MissingLayers
from idunno.worker.images.store import ImageStore
from idunno.worker.images.versions import VersionImage, read_image

log = logging.getLogger("idunno.worker")

PODMAN_COPIES: Final = 2
"""Of a layer during a load: a temporary one, and its unpacked files."""
SWEEP_PAUSE_S: Final = 1.0
RETRY_S: Final = 10.0
READ_S: Final = 30.0


class Images:
    """The images of a worker's versions."""

    def __init__(self, store: ImageStore, files: FileClient, cluster: Log) -> None:
        self._store, self._files, self._cluster = store, files, cluster
        self._held: list[str] = []  # an id for each host
        self._lock, self._changed = asyncio.Lock(), asyncio.Event()

    @asynccontextmanager
    async def held(
        self, files: Sequence[ModelFile], architecture: str, on_step: Callable[[str], None]
    ) -> AsyncIterator[str]:
        """The id of a version's image, which Podman has until the exit. Raises IdunnoError."""
        image = await read_image(self._files, files, architecture)
        self._held.append(image.id)
        try:
            if not self._has(image):
                await self._load(image, on_step)
            yield image.id
        finally:
            self._held.remove(image.id)
            self._changed.set()

    def digests(self) -> set[str]:
        """Those of the layers that are here."""
        return {layer.digest for layers in self._store.loaded.values() for layer in layers}

    def removable_bytes(self, model: str, wanted: Container[str]) -> int:
        """What the images that no host holds may free for a new version with the `wanted` layers.
        On a GPU, the serving version may stop first, so its image counts too."""
        serving = self._cluster.machine.registry.find(model)
        replaced = {file.path for file in serving.files} if serving is not None and serving.needs.gpus else set()
        staying = {image for image in self._held if config_path(image) not in replaced}
        kept = {layer for image in staying for layer in self._store.loaded.get(image, ())}
        layers = {layer for layers in self._store.loaded.values() for layer in layers}
        return sum(layer.size for layer in layers - kept if layer.digest not in wanted)

    def models_changed(self) -> None:
        if self._unheld():
            self._changed.set()

    async def sweep_for_ever(self) -> None:
        while True:
            self._changed.clear()
            try:
                await self.sweep()
            except (IdunnoError, OSError) as error:
                log.warning("unused images not removed", extra={"error": str(error)})
                await asyncio.sleep(RETRY_S)
                continue
            await asyncio.sleep(SWEEP_PAUSE_S)
            await self._changed.wait()

    async def sweep(self) -> None:
        """Remove what no version needs. Raises IdunnoError, OSError."""
        async with self._lock:
            await self._store.tidy()
        if not self._unheld():
            return
        machine = await self._cluster.read(READ_S)  # a node that has just started knows no model yet
        async with self._lock:
            used = _paths_in_use(machine)
            await self._store.remove([image for image in self._unheld() if config_path(image) not in used])

    def _has(self, image: VersionImage) -> bool:
        return self._store.loaded.get(image.id) == image.layers

    def _unheld(self) -> list[str]:
        return [image for image in self._store.loaded if image not in self._held]

    async def _load(self, image: VersionImage, on_step: Callable[[str], None]) -> None:
        """After an error, the sweep removes what is left."""
        on_step("preparing the image store")
        try:
            async with self._lock:
                await self._store.tidy()
                if self._has(image):
                    return
                await self._make_room(image)
                files = {layer: image.files[layer] for layer in self._store.missing(image)}
                missing = MissingLayers(self._files, files, on_step)
                if image.id in self._store.loaded:  # only its blocks differ
                    await missing.verify_rest()
                else:
                    missing.report()
                    await missing.verify(self.digests())  # Podman would take them from another user's image
                    await self._store.add(image, missing)
        except OSError as error:
            raise DiskFailed(f"the worker cannot store the image ({reason(error)}): see `idunno doctor`") from error
        finally:
            on_step("")

    async def _make_room(self, image: VersionImage) -> None:
        """Raises NoRoom."""
        if await self._store.free_bytes() < self._needed_bytes(image):
            await self._store.remove(self._unheld())
        needed, free = self._needed_bytes(image), await self._store.free_bytes()
        if free < needed:
            raise NoRoom(
                f"loading the image needs {megabytes(needed)} of free disk space, and the worker has "
                f"{megabytes(free)}: free some, or make the image smaller"
            ).because(Why.NO_ROOM_TO_START)

    def _needed_bytes(self, image: VersionImage) -> int:
        return load_bytes(sum(layer.size for layer in self._store.to_unpack(image)))


def load_bytes(unpacked: int) -> int:
    """The free disk space that a load needs, from the bytes of the layers that it unpacks."""
    return PODMAN_COPIES * unpacked + DISK_RESERVE


def _paths_in_use(machine: ClusterStateMachine) -> set[str]:
    """The paths of all files of the container versions that serve, are about to, or run a job."""
    models = {record.model for record in machine.registry.all_versions() if record.needs.container}
    versions = [record for model in models for record in machine.versions_in_use(model)]
    return {file.path for record in versions for file in record.files}
