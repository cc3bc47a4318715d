"""Stores an image as private files of a version."""

from __future__ import annotations

import io
from collections.abc import Callable
from functools import partial
from typing import IO

from idunno.base.tasks import in_thread
from idunno.client.connection.base import TRANSFER_S, Base, new_request
from idunno.client.files.files import discard, put_file
from idunno.client.files.transfer import Progress, Tally, several
from idunno.coordinator.state_machine.schema.names import private_directory
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.models.images.archive import Layer, SavedImage, layer_pieces, opened
from idunno.models.images.config import slow_transfer_s
from idunno.models.images.paths import config_path, layer_path
from idunno.models.kinds import size_text
from idunno.scheduler.api.calls import FileVersion
from idunno.sdfs.client.upload import Source
from idunno.sdfs.core.api import REUSE, Reuse


class ImageUpload:
    """The upload of one deploy. Each deploy has files of its own, which share their blocks with
    earlier ones. So no undeploy or failed deploy can take a layer away from it."""

    def __init__(self, client: Base, model: str, request: str, image: SavedImage) -> None:
        self._client, self._image = client, image
        self._folder = f"{private_directory(model)}{request}/"
        self._layers = {self._folder + layer_path(layer.digest): layer for layer in sorted(image.layers)}
        self._config_name = self._folder + config_path(image.id)

    async def store(self, inform: Callable[[str], None], progress: Progress | None) -> list[FileVersion]:
        """Send what this user has not stored yet. After an error, call `discard`."""
        client = self._client
        reused = (await client._call(REUSE, Reuse(list(self._layers)))).files
        versions = {file.name: file.version for file in reused}
        reused_bytes = sum(file.size for file in reused)
        with opened(self._image.path) as tar:
            sizes = {name: layer.size for name, layer in self._layers.items() if name not in versions}
            inform(self._summary(sizes, reused_bytes))
            tally = Tally(progress, sum(sizes.values()))
            for name, size in sizes.items():
                versions[name] = await self._put_layer(tar, name, size, tally.part())
        config = io.BytesIO(self._image.config_bytes)
        stored = await put_file(client, config, self._config_name, deadline=client._deadline(), system=True)
        versions[stored.name] = stored.version
        return [FileVersion(name.removeprefix(self._folder), name, version) for name, version in versions.items()]

    async def discard(self) -> None:
        await several((0, partial(discard, self._client, name)) for name in (*self._layers, self._config_name))

    def _summary(self, sizes: dict[str, int], reused_bytes: int) -> str:
        new_bytes = sum(sizes.values())
        image = f"image {self._image.id[:12]} ({size_text(new_bytes + reused_bytes)})"
        if not sizes:
            return f"{image}: the cluster has all of its layers"
        return f"{image}: sending {len(sizes)} of {len(self._layers)} layers ({size_text(new_bytes)})"

    async def _put_layer(self, tar: IO[bytes], name: str, size: int, progress: Progress | None) -> int:
        """Returns the file's version."""
        response = await self._client.file_client.put(
            _source_of(tar, self._layers[name]),
            name,
            size=size,
            progress=progress,
            timeout_s=self._client._deadline(TRANSFER_S + slow_transfer_s(size)).left_s(),
            system=True,
            put=new_request(),
        )
        return response.version


def _source_of(tar: IO[bytes], layer: Layer) -> Source:
    """A put asks for whole blocks, and only a layer's last piece is shorter."""
    pieces = layer_pieces(tar, layer, BLOCK_BYTES_MAX)

    async def read(length: int) -> bytes:
        return await in_thread(lambda: next(pieces, b""))

    return read
