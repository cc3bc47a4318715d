"""A short list of the files that a process has changed, which shows what a volume must keep."""

from __future__ import annotations

import heapq
import os
import stat
from collections.abc import Iterable
from itertools import chain
from typing import Final, NamedTuple

from idunno.models.hosted.changed_files import family_of, is_data
from idunno.models.hosted.companions import is_database_file

CHANGES_MAX: Final = 16
SQLITE_WAL: Final = "-wal"
"""SQLite keeps a database's new rows in this file beside it. A reader creates an empty one."""
PAGE_BYTES_MIN: Final = 512
"""The size of a database is a multiple of this, so few other files are opened."""
_RUNTIME: Final = ("/run/", "run/")
"""A container's sockets and pid files: in the container, and in its set."""


class Change(NamedTuple):
    """A file that a process has written."""

    time_ns: int
    path: str
    is_database: bool = False
    to_keep: str = ""  # the path for a volume


def change_of(path: str, status: os.stat_result, readable: str) -> Change | None:
    """None unless the file has data. `readable`: where this process can open it."""
    if not (stat.S_ISREG(status.st_mode) and is_data(path)) or path.startswith(_RUNTIME):
        return None
    if path.endswith(SQLITE_WAL):
        return Change(status.st_ctime_ns, path.removesuffix(SQLITE_WAL), is_database=True) if status.st_size else None
    return Change(status.st_ctime_ns, path, status.st_size % PAGE_BYTES_MIN == 0 and is_database_file(readable))


def most_telling(changes: Iterable[Change | None]) -> list[Change]:
    """The databases, then the newest file of each family, then the other newest ones. So many
    uploads hide no database or index."""
    leaders: dict[object, Change] = {}
    newest: list[Change] = []
    for change in filter(None, changes):
        family = change.path if change.is_database else family_of(change.path)
        leaders[family] = max(change, leaders.get(family, change))
        heapq.heappush(newest, change)
        if len(newest) > CHANGES_MAX:
            heapq.heappop(newest)
    first = heapq.nlargest(CHANGES_MAX, leaders.values(), key=lambda one: (one.is_database, one.time_ns))
    chosen: dict[str, Change] = {}
    for change in chain(first, sorted(newest, reverse=True)):
        chosen.setdefault(change.path, change)
    return list(chosen.values())[:CHANGES_MAX]
