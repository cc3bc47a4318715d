"""Moves a volume's kept files into a layer, before the app's code runs. Functions raise OSError.

A sandboxed process does that itself, and a container's supervisor does it for the container.
`declared` are the paths in the layer that lead to the volume's own folder.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from idunno.base.os_errors import exists
from idunno.sandbox.kept import deleted
from idunno.sandbox.kept.moving import (
    FOLDER,
    NOT_THERE,
    entries_of,
    handle,
    move_apart,
    move_over,
    opened,
    opened_path,
    remove,
    status_of,
)
from idunno.sandbox.kept.names import KEPT, SOURCES, Bases, below, is_within, joined
from idunno.sandbox.kept.stores import stores_in, without_journal
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import PARTIAL_STORES
from idunno.sandbox.volumes.places import recorded_places


def gather(top: Path, bases: Bases) -> None:
    """Give the kept files the names that these bases have for them, so that a declared path finds
    them. The last process may have had other bases. If two files have one path now, the one with
    the other name stays in the volume."""
    places = recorded_places(top)
    roots = bases.roots(places)
    with opened_path(top) as files:
        for source in SOURCES:
            if (base := bases.path_of(source)) is not None:
                # Without a tag, the name of such a path is that of a place or record.
                reached = [(below(path, base), name) for path, name in roots if source or not name.startswith(KEPT)]
                moves = [(joined(source, rest), name) for rest, name in reached if rest is not None]
                move_apart(files, moves, files, but=places)


def hidden(top: Path, bases: Bases, declared: Collection[str], version: Path) -> list[str]:
    """The shipped paths that the app must not get, each folder after its entries: those that it has
    deleted, and those that would mix with a kept store. `version`: the root of these paths."""
    places, has_whole_stores = recorded_places(top), not exists(top.with_name(PARTIAL_STORES))
    with opened_path(top) as files, opened_path(version) as shipped:
        paths = set(filter(None, map(bases.path_of, deleted.read(top))))
        for path, name in bases.roots(places):
            paths.update(_foreign_members(files, name, shipped, path, places, has_whole_stores=has_whole_stores))
        paths = {path for path in paths if not is_within(path, declared) and status_of(shipped, path) is not None}
        return sorted((path for path in paths if status_of(files, bases.name_of(path, places)) is None), reverse=True)


def remove_hidden(paths: Iterable[str], root: Path) -> None:
    """`root`: where the process sees its version's files."""
    with opened_path(root) as version:
        for path in paths:
            remove(version, path)


def _foreign_members(
    files: int, name: str, shipped: int, path: str, places: Collection[str], *, has_whole_stores: bool
) -> Iterator[str]:
    """SQLite would apply a shipped journal to the kept database, and LevelDB a shipped log."""
    try:
        with opened(shipped, path) as folder, opened(files, name) as other:
            theirs, own = entries_of(folder), entries_of(other)
    except NOT_THERE:
        return
    kept = {one for one in own if joined(name, one) not in places} if places else own.keys()
    members = {one for one in theirs if without_journal(one) != one and without_journal(one) in kept}
    if has_whole_stores and (in_stores := set[str]().union(*stores_in(kept))):
        members.update(*(store for store in stores_in(kept | theirs.keys()) if not store.isdisjoint(in_stores)))
    for one, its_type in theirs.items():
        inner = joined(path, one)
        if one in members:
            with opened(shipped, path) as folder:
                yield from [joined(inner, found.path) for found in trees.walk(handle(folder, one))]
        elif its_type == FOLDER and one in kept and inner.count("/") <= trees.DEPTH_MAX:
            yield from _foreign_members(
                files, joined(name, one), shipped, inner, places, has_whole_stores=has_whole_stores
            )


def lend(top: Path, bases: Bases, declared: Collection[str], root: Path, image: Path | None = None) -> None:
    """`root`: the layer's. `image`: the root of a container's original files."""
    places = recorded_places(top)
    roots = bases.roots(places)[::-1]
    staying = {*declared, *(path for path, _ in roots)}
    with opened_path(top) as files, opened_path(root) as layer, opened_path(image or root) as original:
        for path, name in roots:
            if is_within(path, declared) or status_of(files, name) is None:
                continue
            # A base itself stays the version's folder, since the process may be in it already.
            folder, _, new = (path, "", "") if path in (bases.working, bases.home, "") else path.rpartition("/")
            inner = [joined(name, rest) for one in staying if (rest := below(one, path))]
            with opened(layer, folder, creates=True, like=original) as target:
                move_over(files, name, target, new, but=[*places, *inner])
