"""Writes a stored image as an archive, which Podman, Docker and `deploy` read."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path
from typing import IO

from idunno.base.disk import Buffer
from idunno.base.tasks import in_thread
from idunno.client.connection.base import TRANSFER_S, Base
from idunno.client.files.files import get_file, read_file
from idunno.client.files.local_files import replacing_aside
from idunno.models.images.config import ImageConfig, damaged, decode, slow_transfer_s
from idunno.models.images.paths import config_path, layer_path
from idunno.scheduler.api.applications import StoredModel
from idunno.scheduler.api.calls import FileVersion


async def export_image(client: Base, stored: StoredModel, image: str, archive: Path) -> None:
    """Raises PermissionDenied unless the caller may read the image, InvalidArgument, OSError."""
    file = _file_at(stored, config_path(image))
    config = await read_file(client, file.name, client._deadline(), file.version)
    layers = decode(config, ImageConfig, "its configuration").layers()
    manifest = [{"Config": f"{image}.json", "RepoTags": [], "Layers": [f"{digest}.tar" for digest in layers]}]
    archive.parent.mkdir(parents=True, exist_ok=True)
    async with replacing_aside(archive, private=True) as tar:
        for name, content in ((f"{image}.json", config), ("manifest.json", json.dumps(manifest).encode())):
            await in_thread(tar.write, _header(name, len(content)) + content + _padding(len(content)))
        for digest in dict.fromkeys(layers):
            await _add_layer(client, _file_at(stored, layer_path(digest)), f"{digest}.tar", tar)
        await in_thread(tar.write, bytes(2 * tarfile.BLOCKSIZE))


async def _add_layer(client: Base, file: FileVersion, name: str, tar: IO[bytes]) -> None:
    async def append(offset: int, piece: Buffer) -> None:
        await in_thread(tar.write, piece)

    info = await client.file_client.stat(file.name, version=file.version)
    await in_thread(tar.write, _header(name, info.size))
    deadline = client._deadline(TRANSFER_S + slow_transfer_s(info.size))
    await get_file(client, file.name, append, deadline=deadline, version=file.version)
    await in_thread(tar.write, _padding(info.size))


def _file_at(stored: StoredModel, path: str) -> FileVersion:
    file = next((file for file in stored.private_files if file.path == path), None)
    if file is None:
        raise damaged(f"{stored.settings.model} lacks {path}")
    return file


def _header(name: str, size: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = size
    return member.tobuf()


def _padding(size: int) -> bytes:
    return bytes(-size % tarfile.BLOCKSIZE)
