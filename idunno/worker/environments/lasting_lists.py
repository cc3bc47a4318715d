"""Wheel lists that outlive a temporary node, so that `idunno try` resolves requirements once."""

from __future__ import annotations

from pathlib import Path

import msgspec

from idunno.worker.environments.installed import Installed
from idunno.worker.environments.wheel_lists import StoredLists, Wheel
from idunno.worker.storage.stored_files import on_disk


class LastingLists:
    """A file for each list. The wheels are not kept, so a list counts while they are installed."""

    def __init__(self, folder: Path, installed: Installed) -> None:
        self._folder, self._installed = folder, installed

    async def restore(self, stored: StoredLists) -> list[Wheel] | None:
        path = self._path(stored)
        if not await on_disk(path.exists):
            return None
        wheels = msgspec.json.decode(await on_disk(path.read_bytes), type=list[Wheel])
        return await stored.add(wheels) if await self._installed.has(wheels) else None

    async def keep(self, stored: StoredLists, wheels: list[Wheel]) -> None:
        new = self._path(stored).with_suffix(".new")
        await on_disk(lambda: new.write_bytes(msgspec.json.encode(wheels)))
        await on_disk(lambda: new.replace(self._path(stored)))

    def _path(self, stored: StoredLists) -> Path:
        return self._folder / f"{Path(stored.name).parent.name}.json"
