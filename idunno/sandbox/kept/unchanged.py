"""Drops the files that a secondary has got although the app has not changed their content.

A query of Chroma writes its database, and so does SQLite's checkpoint. A survey sees that they have
not changed, but a sender must send each write. It lists such a file with the digest that it had
after the load, and a promotion compares that. Otherwise an index would outlast its version.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from idunno.sandbox.kept import deleted
from idunno.sandbox.kept.contents import content_digest, is_sqlite
from idunno.sandbox.kept.moving import FOLDER, entries_of, handle, opened, opened_path, remove, status_of
from idunno.sandbox.kept.names import joined, parents_of
from idunno.sandbox.kept.stores import stores_in, without_journal
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import DIGESTS, DROPPED, FILES


def drop(volume: Path) -> None:
    """Before the first process. It can be repeated after a crash. Raises OSError."""
    top, plan = volume / FILES, volume / DROPPED
    with opened_path(top) as files:
        if status_of(files, DIGESTS) is not None:
            trees.write_atomically(plan, json.dumps(list(_unchanged(top, files))))
            remove(files, DIGESTS)
            trees.sync(top)
        for name in json.loads(trees.read_record(plan, deleted.BYTES_MAX) or "[]"):
            for one in (name, *parents_of(name)):
                remove(files, one)  # of the folders, only empty ones
    plan.unlink(missing_ok=True)


def _unchanged(top: Path, files: int) -> Iterator[str]:
    """Each folder comes after its entries."""
    was_deleted = deleted.read(top)  # so the shipped one would not take its place
    for name, digest in _listed(top).items():
        parent, _, own_name = name.rpartition("/")
        with suppress(OSError), opened(files, parent) as folder:  # it is gone, or no file any more
            if name not in was_deleted and content_digest(folder, own_name) == digest:
                for member in _members(folder, own_name):
                    yield from reversed(
                        [joined(parent, member, one.path) for one in trees.walk(handle(folder, member))]
                    )


def _members(folder: int, name: str) -> set[str]:
    """Those of its store. There are none if another member may have changed alone."""
    entries = entries_of(folder)
    members = next((store for store in stores_in(entries) if name in store), {name})
    others = {one for one in members if entries[one] != FOLDER and without_journal(one) != name}
    return members if len(members) == 1 or (is_sqlite(folder, name) and not others) else set()


def _listed(top: Path) -> dict[str, str]:
    """The app can reach the list, and a damaged one names nothing."""
    try:
        listed = dict(json.loads(trees.read_record(top / DIGESTS, deleted.BYTES_MAX)))
    except ValueError, TypeError, RecursionError:
        return {}
    return {name: digest for name, digest in listed.items() if trees.is_name(name)}
