# Sends a version's model file, or a zip archive if it has several.
#
# Rule 1: the client is the calling user's, so a download needs what `idunno get` needs.
from __future__ import annotations

import zipfile
from collections.abc import Callable
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from idunno.base.disk import Buffer
from idunno.base.errors import InvalidArgument, NotFound
from idunno.base.ids import check_file_name
from idunno.client.connection.base import REQUEST_S
from idunno.gateway.http.downloads import PIECE_BYTES, Send, sending
from idunno.gateway.http.request import Request
from idunno.models import model_toml
from idunno.models.kinds.files import REQUIREMENTS
from idunno.models.kinds.folders import ENTRY
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion, StoredModel
from idunno.scheduler.api.calls import FileVersion

if TYPE_CHECKING:
    from idunno.client.api import Cluster

SETTINGS: Final = (ENTRY, REQUIREMENTS, model_toml.NAME)
"""An upload of one file may be stored with these."""


def version_number(text: str) -> int:
    """Of TAG:VERSION; 0: the default. Raises NotFound."""
    if text == "default":
        return 0
    if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text)):
        raise NotFound(f"Version {text[:80]} not found: versions are 1, 2 and so on, or `default`")
    return int(text)


async def stored_model(cluster: Cluster, model: str, version: int) -> StoredModel:
    return await cluster.session.call(STORED_MODEL, ByVersion(model, version), timeout_s=REQUEST_S)


def only_file(stored: StoredModel) -> FileVersion | None:
    files = [file for file in stored.files if file.path not in SETTINGS]
    return files[0] if len(files) == 1 else None


def download_name(stored: StoredModel) -> str:
    file = only_file(stored)
    return PurePosixPath(file.path).name if file is not None else f"{stored.settings.model}.zip"


async def download(request: Request, cluster: Cluster, stored: StoredModel) -> None:
    if stored.needs.container:
        raise InvalidArgument(
            f"{stored.settings.model} is a container's image: its owners get it with `idunno export --models DIR`"
        )
    name = quote(download_name(stored), safe="").encode()
    # `curl -J` reads only the first form, and browsers prefer the second.
    with sending(
        request, b"content-disposition: attachment; filename=%b; filename*=UTF-8''%b\r\n" % (name, name)
    ) as send:
        if request.method == b"HEAD":
            return
        if (file := only_file(stored)) is not None:
            await _send_file(cluster, file, send, bytes)
        else:
            await _send_archive(cluster, stored.files, send)


async def _send_file(cluster: Cluster, file: FileVersion, send: Send, convert: Callable[[memoryview], bytes]) -> None:
    async def sink(offset: int, content: Buffer) -> None:
        view = memoryview(content)
        for at in range(0, len(view), PIECE_BYTES):
            await send(convert(view[at : at + PIECE_BYTES]))

    await cluster.file_client.get(file.name, sink, version=file.version)


async def _send_archive(cluster: Cluster, files: list[FileVersion], send: Send) -> None:
    archive = _Archive()
    with zipfile.ZipFile(archive, "w") as members:
        for file in files:
            with members.open(check_file_name(file.path), "w", force_zip64=True) as member:

                def convert(piece: memoryview, write: Callable[[memoryview], int] = member.write) -> bytes:
                    write(piece)
                    return archive.take()

                await _send_file(cluster, file, send, convert)
    await send(archive.take())


class _Archive(bytearray):
    """The unsent bytes of an archive. zipfile takes it for a file that cannot seek."""

    def write(self, data: bytes, /) -> int:
        self.extend(data)
        return len(data)

    def take(self) -> bytes:
        taken = bytes(self)
        self.clear()
        return taken

    def flush(self) -> None:
        """`take` does that."""

    def close(self) -> None:
        """There is nothing to release."""
