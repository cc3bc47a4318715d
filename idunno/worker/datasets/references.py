"""Fetches the files that the rows of a table name. Their paths are untrusted."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.base.tasks import for_each
from idunno.jobs import urls
from idunno.jobs.datasets.delta import short_hash
from idunno.jobs.datasets.pieces import Place
from idunno.jobs.store import SPECIAL, Copy, Entry, Store

CALLS_AT_ONCE: Final = 16


class Located(NamedTuple):
    """A file, and the folder that directly contains it."""

    folder: str
    file: Entry


async def locate(
    store: Store, folder: str, paths: Collection[str], bytes_max: int, check: Callable[[str], Awaitable[None]]
) -> dict[str, Located | str]:
    """Each path's file, or its row's error. Paths are relative to `folder`.

    `check` raises PermissionDenied for a folder that the run must not use. Raises what a Store does
    if it fails as a whole.
    """
    found: dict[str, Located | str] = dict.fromkeys(paths, "")
    checked: set[str] = set()

    async def find(path: str) -> Located | str:
        parent, name = urls.split(urls.resolve(folder, path))
        if parent not in checked:
            await check(parent)
            checked.add(parent)
        file = await store.stat(parent, name)
        if file is None:
            return f"names {parent}{name}, but there is no such file"
        if file.version == SPECIAL:
            return f"names {parent}{name}, which is a link or a special file: put a copy in its place"
        return Located(parent, file) if file.size <= bytes_max else f"names a file of more than {bytes_max} bytes"

    async def work(path: str) -> None:
        try:
            found[path] = await find(path)
        except (InvalidArgument, PermissionDenied) as error:
            found[path] = f"holds a path that cannot be read: {error}"

    await for_each(paths, work, CALLS_AT_ONCE)
    return found


def versions_of(found: Mapping[str, Located | str]) -> str:
    """A hash of the versions of the files that were found."""
    return short_hash({path: one.file.version for path, one in found.items() if isinstance(one, Located)})


async def fetch(store: Store, found: dict[str, Located | str], target: str) -> dict[str, Place | str]:
    """Copy the files one after another into `target`, and return their places."""
    places: dict[str, Place | str] = {}
    copies: dict[str, list[Copy]] = defaultdict(list)
    offset = 0
    for path, one in found.items():
        places[path] = one if isinstance(one, str) else Place(offset, one.file.size)
        if isinstance(one, Located) and one.file.size:
            copies[one.folder].append(Copy(one.file, 0, one.file.size, offset))
            offset += one.file.size
    await for_each(copies, lambda folder: store.fetch(folder, copies[folder], target), CALLS_AT_ONCE)
    return places
