"""Exports an image with the engine's `save`, and writes only the layers that the cluster lacks."""

from __future__ import annotations

import asyncio
import os
import sys
import tarfile
from pathlib import Path
from typing import IO

from idunno.base.errors import InvalidArgument
from idunno.base.os_errors import reason
from idunno.base.tasks import in_thread
from idunno.client.connection.base import Deadline
from idunno.client.containers.engine import PODMAN, Engine
from idunno.models.images.image import PIECE_BYTES, KnownLayers
from idunno.models.images.manifests import digest_in
from idunno.models.images.tar_files import reporting_damage


async def save_new(engine: Engine, reference: str, archive: Path, known: KnownLayers, deadline: Deadline) -> None:
    """The known layers may be empty in the archive. Raises InvalidArgument, Unavailable."""
    if sys.platform == "win32" and engine.name == PODMAN:  # 4.4 cannot save to its standard output
        await engine.save(reference, archive, deadline)
        return
    read_end, write_end = os.pipe()
    copying = asyncio.create_task(in_thread(_write_archive, read_end, archive, known))
    try:
        await engine.save(reference, write_end, deadline)
    finally:
        os.close(write_end)
        await asyncio.wait([copying])
        if isinstance(error := copying.exception(), OSError):  # the engine only reports a broken pipe
            raise InvalidArgument(
                f"the image cannot be written to {archive.parent.parent} ({reason(error)}): free some disk space, "
                "or set TMPDIR to a larger disk"
            )
    copying.result()


def _write_archive(pipe: int, archive: Path, known: KnownLayers) -> None:
    skipped = {*known, *(layer.blob for layer in known.values() if layer.blob)}
    with open(pipe, "rb") as stream, archive.open("wb") as output, reporting_damage():
        _copy_members(stream, output, skipped)
        while stream.read(PIECE_BYTES):  # the engine may pad its output
            pass


def _copy_members(stream: IO[bytes], output: IO[bytes], skipped: set[str]) -> None:
    with (
        tarfile.open(fileobj=stream, mode="r|", bufsize=PIECE_BYTES) as source,
        tarfile.TarFile(fileobj=output, mode="w", copybufsize=PIECE_BYTES) as target,
    ):
        for header in source:
            if digest_in(header.name) in skipped:
                target.addfile(tarfile.TarInfo(header.name))
            else:
                target.addfile(header, source.extractfile(header) if header.isreg() else None)
