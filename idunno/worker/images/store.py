"""Podman's image store, with a record of each image in it.

Rule 1: An image counts only while it has a LOADED record, which is written after all is synced.
Rule 2: While it is loaded or removed, its record is PARTIAL. `tidy` removes such an image with its
        layers, so a crash or an error needs no other repair.
Rule 3: A record changes only by a rename, so that a full disk cannot damage it."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.descriptors import sync_directory, sync_file_system
from idunno.base.errors import ModelFailed, NoRoom
from idunno.base.tasks import abandon, in_thread
from idunno.models.images.config import slow_transfer_s
from idunno.sandbox.containers.podman import REMOVAL_S, Podman
from idunno.sandbox.host import folders
from idunno.sandbox.host.limits import DISK_QUOTA_MIN, DISK_RESERVE
from idunno.worker.images.missing_layers import MissingLayers
from idunno.worker.images.registry import NAME, Registry, bare_config
from idunno.worker.images.versions import StoredLayer, VersionImage

LOADED: Final = ".loaded"
PARTIAL: Final = ".partial"
PULL_S: Final = 3_600.0
"""For an image of many small files. Its size adds to this."""
DISK_CHECK_S: Final = 0.2


class ImageStore:
    """Call `tidy` first, and one method at a time. They raise ModelFailed and OSError."""

    def __init__(self, folder: Path, podman: Podman) -> None:
        self.folder, self._podman = folder, podman
        self.loaded: dict[str, list[StoredLayer]] = {}  # by the image's id
        self.is_tidy = False

    def missing(self, image: VersionImage) -> list[StoredLayer]:
        """Its layers that this worker lacks, or has verified only in other blocks."""
        present = {layer for layers in self.loaded.values() for layer in layers}
        return [layer for layer in image.files if layer not in present]

    def to_unpack(self, image: VersionImage) -> list[StoredLayer]:
        """Podman shares a layer only between images that have the same layers below it."""
        for shared in range(len(image.layers), 0, -1):
            if any(layers[:shared] == image.layers[:shared] for layers in self.loaded.values()):
                return image.layers[shared:]
        return image.layers

    async def free_bytes(self) -> int:
        return (await in_thread(shutil.disk_usage, self.folder.parent)).free

    async def add(self, image: VersionImage, missing: MissingLayers) -> None:
        """Load an image. It also raises the errors of `missing`."""
        self.is_tidy = False
        await in_thread(self._write_partial, image)
        registry = Registry(image.config_bytes, image.layers, missing.bodies)
        timeout_s = missing.timeout_s + _unpacking_s(image.layers)
        pulling = asyncio.create_task(self._podman.pull(NAME, registry.serve, timeout_s=timeout_s))
        try:
            while not pulling.done():  # small and sparse files take more room than their layer does
                if await self.free_bytes() < DISK_RESERVE:
                    raise NoRoom("the worker's disk became full while the image was unpacked: free some of it")
                await asyncio.wait([pulling], timeout=DISK_CHECK_S)
            pulling.result()
        finally:
            await abandon(pulling)
        await missing.verify_rest()
        await in_thread(sync_file_system, str(self.folder))
        await in_thread(self._rename, image.id, PARTIAL, LOADED)
        self.loaded[image.id] = image.layers
        self.is_tidy = True

    async def remove(self, images: Sequence[str]) -> None:
        """They leave `loaded` before the first wait, so that nothing begins to use them."""
        for image in images:
            del self.loaded[image]
            self.is_tidy = False
        for image in images:
            await in_thread(self._rename, image, LOADED, PARTIAL)
        await self.tidy()

    async def tidy(self) -> None:
        """Make the records and Podman agree, and remove all that is not completely loaded."""
        if self.is_tidy:
            return
        listed = await self._listed()
        recorded = await in_thread(self._read, LOADED)
        self.loaded = {image: layers for image, layers in recorded.items() if image in listed}
        await self._remove_unrecorded(listed)
        for image, layers in (await in_thread(self._read, PARTIAL)).items():
            if image not in listed:
                await self._adopt(layers)
                await self._remove_unrecorded(await self._listed())
        await in_thread(self._delete_stale)
        self.is_tidy = True

    async def _adopt(self, layers: Sequence[StoredLayer]) -> None:
        """Give an image to the layers that an interrupted load has left, because Podman removes
        layers only with one. A pull without blobs works for as many of the lowest as it has."""
        if await self.free_bytes() < DISK_QUOTA_MIN:  # each pull would fail, as if no layer were left
            raise NoRoom("the worker's disk is full: free some of it")
        least, most = 0, len(layers)
        while least < most:
            count = (least + most + 1) // 2
            registry = Registry(bare_config(layers[:count]), layers[:count], {})
            try:
                await self._podman.pull(NAME, registry.serve, timeout_s=_unpacking_s(layers[:count]))
                least = count
            except ModelFailed:
                most = count - 1

    async def _listed(self) -> set[str]:
        # Podman first removes a layer that is half unpacked.
        output = await self._podman.run(["images", "--all", "--quiet", "--no-trunc"], timeout_s=REMOVAL_S)
        return {line.removeprefix("sha256:") for line in output.split()}

    async def _remove_unrecorded(self, listed: set[str]) -> None:
        """Podman skips an image on which another one is built, so this may take several rounds.
        Without --no-prune it would remove it with that one, even if it runs."""
        tried: set[str] = set()
        while (images := listed - self.loaded.keys()) and images != tried:
            await self._podman.run(["rmi", "--force", "--no-prune", *sorted(images)], timeout_s=REMOVAL_S)
            tried, listed = images, await self._listed()

    def _write_partial(self, image: VersionImage) -> None:
        self.folder.mkdir(mode=0o700, exist_ok=True)
        with (self.folder / (image.id + PARTIAL)).open("wb") as file:
            file.write(msgspec.json.encode(image.layers))
            file.flush()
            os.fsync(file.fileno())
        sync_directory(str(self.folder))

    def _rename(self, image: str, old: str, new: str) -> None:
        (self.folder / (image + old)).rename(self.folder / (image + new))
        sync_directory(str(self.folder))

    def _read(self, suffix: str) -> dict[str, list[StoredLayer]]:
        records = {}
        for path in self.folder.glob(f"*{suffix}"):
            try:
                records[path.stem] = msgspec.json.decode(path.read_bytes(), type=list[StoredLayer])
            except msgspec.MsgspecError:  # its write was interrupted, so no pull has begun
                path.unlink()
        return records

    def _delete_stale(self) -> None:
        folders.remove(str(self.folder / "layout"))  # an interrupted load of release 0.7.0 leaves its layers there
        for path in self.folder.glob("*"):
            if path.suffix == PARTIAL or (path.suffix == LOADED and path.stem not in self.loaded):
                path.unlink()


def _unpacking_s(layers: Sequence[StoredLayer]) -> float:
    return PULL_S + slow_transfer_s(sum(layer.size for layer in layers))
