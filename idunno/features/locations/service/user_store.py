"""The `Store` that jobs get: it checks every name and the user's rights, and passes the call on."""

from __future__ import annotations

import builtins
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from itertools import batched

from idunno.base.errors import InvalidArgument, NoQuorum, NotLeader, NotReady, Unavailable, Unconfirmed
from idunno.features.locations.core.messages import PAGE_FILES
from idunno.jobs.store import SPECIAL, Copy, Entry, Store
from idunno.jobs.urls import as_folder, join, split


class UserStore:
    """`permitted(url, writes)` returns the location around `url` and its store, or raises
    PermissionDenied."""

    def __init__(self, permitted: Callable[[str, bool], Awaitable[tuple[str, Store]]]) -> None:
        self._permitted = permitted

    async def list(self, folder: str) -> Sequence[Entry]:
        async with self._store(folder, (), writes=False) as (_, store):
            return await store.list(folder)

    async def stat(self, folder: str, name: str) -> Entry | None:
        """The caller does not know yet whether its input is a file. So this may name a root or a
        location itself, whose parent the user cannot read."""
        if not name and split(as_folder(folder)) == (folder, ""):
            return None
        async with self._store(folder, [name], writes=False, url=folder + name) as (root, store):
            return None if root == f"{folder}{name}/" else await store.stat(folder, name)

    async def fetch(self, folder: str, copies: Sequence[Copy], path: str) -> None:
        async with self._store(folder, (copy.file.name for copy in copies), writes=False) as (_, store):
            for copy in copies:
                url = folder + copy.file.name
                _check_plain(folder, copy.file)
                if not 0 <= copy.start <= copy.end <= copy.file.size or copy.offset < 0:
                    raise InvalidArgument(f"{url} has no bytes {copy.start} to {copy.end}: check that it is complete")
            await store.fetch(folder, copies, path)

    async def digests(self, folder: str, files: Sequence[Entry]) -> builtins.list[str]:
        found = []
        for page in batched(files, PAGE_FILES, strict=False):
            async with self._store(folder, (file.name for file in page), writes=False) as (_, store):
                for file in page:
                    _check_plain(folder, file)
                found += await store.digests(folder, page)
        return found

    async def stage(self, folder: str, name: str, path: str) -> str:
        async with self._store(folder, [name], writes=True) as (_, store):
            return await store.stage(folder, name, path)

    async def publish(self, folder: str, name: str, staged: str, replaces: str) -> str:
        async with self._store(folder, [name], writes=True) as (_, store):
            return await store.publish(folder, name, staged, replaces)

    async def discard(self, folder: str, name: str, staged: str) -> None:
        async with self._store(folder, [name], writes=True) as (_, store):
            await store.discard(folder, name, staged)

    async def delete(self, folder: str, files: Sequence[Entry]) -> None:
        for page in batched(files, PAGE_FILES, strict=False):
            async with self._store(folder, (file.name for file in page), writes=True) as (_, store):
                await store.delete(folder, page)

    async def probe_conditions(self, folder: str) -> bool:
        async with self._store(folder, (), writes=True) as (_, store):
            return await store.probe_conditions(folder)

    @asynccontextmanager
    async def _store(
        self, folder: str, names: Iterable[str], *, writes: bool, url: str = ""
    ) -> AsyncIterator[tuple[str, Store]]:
        if as_folder(folder) != folder:
            raise InvalidArgument(f"{folder} is not the URL of a folder: write {as_folder(folder)}")
        for name in names:
            join(folder, name)
        try:
            yield await self._permitted(url or folder, writes)
        except (NoQuorum, NotLeader, NotReady, Unconfirmed) as error:
            raise Unavailable(str(error)) from error


def _check_plain(folder: str, file: Entry) -> None:
    if file.version == SPECIAL:
        raise InvalidArgument(f"{folder}{file.name} is a symbolic link or a special file: put a copy in its place")
