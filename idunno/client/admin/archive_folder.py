# A local folder as the objects of an archive. Its files are synced, and private to their owner.
from __future__ import annotations

import os
import shutil
from collections.abc import AsyncIterator
from pathlib import Path
from typing import IO

from idunno.base.descriptors import sync_directory
from idunno.base.errors import Corrupt, NotFound
from idunno.base.tasks import in_thread
from idunno.client.files.local_files import replacing


class Folder:
    def __init__(self, top: Path) -> None:
        self._top = top

    def url(self, key: str) -> str:
        return str(self._top / key)

    async def sizes(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        folders = [folder]
        while folders:
            for found in await in_thread(self._scan, folders.pop(), folders):
                yield found

    def _scan(self, folder: str, folders: list[str]) -> list[tuple[str, int]]:
        """The files in `folder`. Its folders are added to `folders`."""
        try:
            with os.scandir(self._top / folder) as scan:
                # Those with a dot are being written, and may be gone in a moment.
                entries = {f"{folder}/{entry.name}": entry for entry in scan if not entry.name.startswith(".")}
        except FileNotFoundError:
            return []
        folders += [key for key, entry in entries.items() if entry.is_dir()]
        return [(key, entry.stat().st_size) for key, entry in entries.items() if entry.is_file()]

    async def read(self, key: str, size: int) -> bytes:
        return await in_thread(self._read, self._top / key, size)

    def _read(self, path: Path, size: int) -> bytes:
        try:
            with open(path, "rb") as file:
                content = file.read(size + 1)
        except FileNotFoundError:
            raise NotFound(f"{path} does not exist") from None
        if len(content) != size:
            raise Corrupt(f"{path} does not have {size:,} bytes")
        return content

    async def download(self, key: str, file: IO[bytes]) -> None:
        await in_thread(_copy, self._top / key, file)

    async def write(self, key: str, content: bytes | Path) -> None:
        await in_thread(self._write, key, content)

    def _write(self, key: str, content: bytes | Path) -> None:
        # The top's parent must exist: otherwise it may be a disk that is not mounted.
        for folder in reversed(Path(key).parents):
            _make(self._top / folder)
        with replacing(self._top / key, private=True) as file:
            if isinstance(content, Path):
                _copy(content, file)
            else:
                file.write(content)


def _copy(path: Path, file: IO[bytes]) -> None:
    with open(path, "rb") as source:
        shutil.copyfileobj(source, file)


def _make(folder: Path) -> None:
    if folder.is_dir():
        return
    folder.mkdir(mode=0o700, exist_ok=True)
    sync_directory(str(folder.parent))
