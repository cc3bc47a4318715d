"""Writes a stored copy of a volume into a local folder."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Sequence
from pathlib import Path

from idunno.base.disk import Buffer
from idunno.base.errors import InvalidArgument
from idunno.client.connection.base import Base, Deadline
from idunno.formats.volume_copies import extract


def check_empty(folder: Path) -> None:
    """Raises InvalidArgument, OSError."""
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise InvalidArgument(f"{folder} exists, and is no empty folder: name a new one")


async def download(client: Base, files: Sequence[str], folder: Path, deadline: Deadline) -> list[str]:
    """Returns the links that are left out. No file appears before the whole copy has arrived."""
    await asyncio.to_thread(folder.mkdir, mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryFile(dir=folder) as joined:  # it has no name there, and /tmp may be small
        start, turn = 0, asyncio.Lock()

        async def write(offset: int, data: Buffer) -> None:
            async with turn:
                joined.seek(start + offset)
                await asyncio.to_thread(joined.write, data)

        for name in files:
            info = await client.file_client.get(name, write, timeout_s=deadline.left_s("the download"))
            start += info.size
        joined.seek(0)
        return await asyncio.to_thread(extract, joined, folder)
