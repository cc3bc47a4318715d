"""Stores an image as private files of a version."""

from __future__ import annotations

import io
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.tasks import in_thread
from idunno.client.connection.base import TRANSFER_S, Base, new_request
from idunno.client.files.files import discard, put_file, read_file
from idunno.client.files.transfer import Progress, Tally, several
from idunno.coordinator.state_machine.schema.names import private_directory
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.images.config import slow_transfer_s
from idunno.models.images.image import KnownLayers, Layer, SavedImage
from idunno.models.images.paths import BASE_RECORD_PATH, LAYER_LIST_PATH, config_path, layer_path
from idunno.models.kinds import size_text
from idunno.scheduler.api.applications import StoredModel
from idunno.scheduler.api.calls import FileVersion
from idunno.scheduler.api.containers import CHECK_IMAGE_ROOM, CheckImageRoom, ImageSizes
from idunno.sdfs.client.upload import Source
from idunno.sdfs.core.api import REUSE, Reuse


async def known_layers(client: Base, serving: StoredModel | None) -> KnownLayers:
    """Those of the serving version that an upload will reuse: the caller has stored them, they are
    not small files, and their blocks have copies."""
    if serving is None or serving.other_authors != []:
        return {}
    files = {file.path: file for file in serving.private_files}

    async def is_stored(path: str) -> bool:
        return path in files and (await client.file_client.where(files[path].name)).copies_found > 0

    try:
        if not await is_stored(LAYER_LIST_PATH):
            return {}
        file = files[LAYER_LIST_PATH]
        listed = await read_file(client, file.name, client._deadline(), file.version)
        layers = [one for one in msgspec.json.decode(listed, type=list[Layer]) if one.size > SMALL_BYTES_MAX]
        return {layer.digest: layer for layer in layers if await is_stored(layer_path(layer.digest))}
    except IdunnoError, msgspec.MsgspecError:  # this deploy replaces files that are lost
        return {}


class ImageUpload:
    """The upload of one deploy. Each deploy has files of its own, which share their blocks with
    earlier ones. So no undeploy or failed deploy can take a layer away from it."""

    def __init__(self, client: Base, model: str, request: str, image: SavedImage, needs: StatedNeeds) -> None:
        self._client, self._model, self._image, self._needs = client, model, image, needs
        self._folder = f"{private_directory(model)}{request}/"
        self._layers = {self._folder + layer_path(layer.digest): layer for layer in image.layers}
        self._documents = {
            self._folder + config_path(image.id): image.config_bytes,
            self._folder + LAYER_LIST_PATH: msgspec.json.encode(image.layers),
        }
        if image.base_record:
            self._documents[self._folder + BASE_RECORD_PATH] = image.base_record

    async def store(self, inform: Callable[[str], None], progress: Progress | None) -> list[FileVersion]:
        """Send what this user has not stored yet. Raises NoRoom before that, if the disks are too
        small. After an error, call `discard`."""
        client = self._client
        reused = (await client._call(REUSE, Reuse(list(self._layers)))).files
        versions = {file.name: file.version for file in reused}
        reused_bytes = sum(file.size for file in reused)
        with self._image.open() as reader:
            sizes = {name: layer.size for name, layer in self._layers.items() if name not in versions}
            await self._check_room(sum(sizes.values()))
            inform(self._summary(sizes, reused_bytes))
            tally = Tally(progress, sum(sizes.values()))
            for name, size in sizes.items():
                with closing(reader.pieces(self._layers[name])) as pieces:
                    versions[name] = await self._put_layer(pieces, name, size, tally.part())
        for name, content in self._documents.items():
            stored = await put_file(client, io.BytesIO(content), name, deadline=client._deadline(), system=True)
            versions[name] = stored.version
        return [FileVersion(name.removeprefix(self._folder), name, version) for name, version in versions.items()]

    async def discard(self) -> None:
        await several((0, partial(discard, self._client, name)) for name in (*self._layers, *self._documents))

    async def _check_room(self, sent_bytes: int) -> None:
        sizes = ImageSizes({layer.digest: layer.size for layer in self._image.layers}, sent_bytes)
        if (export := self._image.export) is not None:
            disk_bytes = (await in_thread(shutil.disk_usage, export)).total
            export_bytes = (await in_thread(export.stat)).st_size
            sizes = msgspec.structs.replace(sizes, export_bytes=export_bytes, export_disk_bytes=disk_bytes)
        await self._client._call(CHECK_IMAGE_ROOM, CheckImageRoom(self._model, self._needs, sizes))

    def _summary(self, sizes: dict[str, int], reused_bytes: int) -> str:
        new_bytes = sum(sizes.values())
        image = f"image {self._image.id[:12]} ({size_text(new_bytes + reused_bytes)})"
        if not sizes:
            return f"{image}: the cluster has all of its layers"
        return f"{image}: sending {len(sizes)} of {len(self._layers)} layers ({size_text(new_bytes)})"

    async def _put_layer(self, pieces: Iterator[bytes], name: str, size: int, progress: Progress | None) -> int:
        """Returns the file's version."""
        response = await self._client.file_client.put(
            _source_of(pieces),
            name,
            size=size,
            progress=progress,
            timeout_s=self._client._deadline(TRANSFER_S + slow_transfer_s(size)).left_s(),
            system=True,
            put=new_request(),
        )
        return response.version


def _source_of(pieces: Iterator[bytes]) -> Source:
    rest = b""

    def read(length: int) -> bytes:
        nonlocal rest
        taken = []
        while length and (piece := rest or next(pieces, b"")):
            taken.append(piece[:length])
            rest, length = piece[length:], length - len(taken[-1])
        return b"".join(taken)

    return lambda length: in_thread(read, length)
