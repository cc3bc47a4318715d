# Sends a version's model file, or a zip archive if it has several.
#
# Rule 1: the client is the calling user's, so a download needs what `idunno get` needs.
from __future__ import annotations

import zipfile
from collections.abc import Callable
from pathlib import PurePosixPath
from typing import TYPE_CHECKING
from urllib.parse import quote

from idunno.plugins.protocols.interface.cluster import check_file_name
from idunno.plugins.protocols.interface.errors import InvalidArgument, NotFound
from idunno.plugins.protocols.interface.serving import Request
from idunno.plugins.protocols.interface.stored import (
    PIECE_BYTES,
    FileVersion,
    Send,
    StoredModel,
    sending,
    without_settings,
)

if TYPE_CHECKING:
    from idunno.plugins.protocols.interface.cluster import Cluster


def version_number(text: str) -> int:
    """Of TAG:VERSION; 0: the default. Raises NotFound."""
    if text == "default":
        return 0
    if not (text.isascii() and text.isdigit() and len(text) < 10 and int(text)):
        raise NotFound(f"Version {text[:80]} not found: versions are 1, 2 and so on, or `default`")
    return int(text)


def _only_file(stored: StoredModel) -> FileVersion | None:
    files = without_settings(stored.files)
    return files[0] if len(files) == 1 else None


def download_name(stored: StoredModel) -> str:
    file = _only_file(stored)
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
        if (file := _only_file(stored)) is not None:
            await _send_file(cluster, file, send, bytes)
        else:
            await _send_archive(cluster, stored.files, send)


async def _send_file(cluster: Cluster, file: FileVersion, send: Send, convert: Callable[[memoryview], bytes]) -> None:
    async def take(view: memoryview) -> None:
        for at in range(0, len(view), PIECE_BYTES):
            await send(convert(view[at : at + PIECE_BYTES]))

    await cluster.file_client.get(file.name, lambda _, piece: take(memoryview(piece)), version=file.version)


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
