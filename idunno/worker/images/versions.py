"""The image of a version, as a worker reads it from the store.

A deploy can be made by hand, so the worker believes no digest that it has not computed itself."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.coordinator.state_machine.schema.names import is_private
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.images.config import DOCUMENT_BYTES_MAX, ImageConfig, check_size, decode
from idunno.models.images.paths import config_path, layer_path
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import launch_in
from idunno.sdfs.client.file_client import FileClient, appending_to
from idunno.worker.hosting.model_code import Unresolvable
from idunno.worker.storage.stored_files import STORE_S


class StoredLayer(NamedTuple):
    """A layer with the blocks that are said to hold it. Only somebody who has the content can put
    the same blocks into a file, so a layer that equals a verified one need not be read."""

    digest: str
    size: int
    blocks_hash: str


class VersionImage(NamedTuple):
    """An image whose configuration is verified, but not yet its layers."""

    id: str
    config_bytes: bytes
    layers: list[StoredLayer]  # from the lowest up, with repetitions
    files: dict[StoredLayer, ModelFile]


async def read_image(store: FileClient, files: Sequence[ModelFile], architecture: str) -> VersionImage:
    """`architecture`: what the version requires. Raises Unresolvable, and as FileClient does."""
    try:
        container = launch_in(await _document(store, _file_at(files, ENTRY))).container
        if container is None:
            raise invalid("it is not named")
        private = [file for file in files if is_private(file.name)]
        content = await _document(store, _file_at(private, config_path(container.image)))
        if hashlib.sha256(content).hexdigest() != container.image:
            raise invalid("its configuration does not match its id")
        config = decode(content, ImageConfig, "its configuration")
        if config.platform != f"linux/{architecture}":
            raise invalid(f"it is for {config.platform}, not linux/{architecture}")
        pairs = [_layer_in(private, digest) for digest in config.layers()]
        check_size(sum(layer.size for layer in dict(pairs)))
    except InvalidArgument as error:
        raise Unresolvable(str(error)) from None
    return VersionImage(container.image, content, [layer for layer, _ in pairs], dict(pairs))


def _layer_in(files: Sequence[ModelFile], digest: str) -> tuple[StoredLayer, ModelFile]:
    file = _file_at(files, layer_path(digest))
    blocks = " ".join(block.block for block in file.blocks)
    return StoredLayer(digest, file.size, hashlib.sha256(blocks.encode()).hexdigest()), file


def _file_at(files: Sequence[ModelFile], path: str) -> ModelFile:
    file = next((file for file in files if file.path == path), None)
    if file is None:
        raise invalid(f"{path[:100]!r} is missing")
    return file


async def _document(store: FileClient, file: ModelFile) -> bytes:
    if file.size > DOCUMENT_BYTES_MAX:
        raise invalid(f"{file.path} has more than {DOCUMENT_BYTES_MAX:,} bytes")
    content = bytearray()
    await store.fetch(file.blocks, appending_to(content), what=file.path, timeout_s=STORE_S)
    return bytes(content)


def invalid(why: str) -> Unresolvable:
    return Unresolvable(f"the version's image cannot be used, because {why}: use `idunno deploy`")
