"""Which changes in a layer are kept, decided one change at a time.

kept/survey.py decides the same for a whole layer, and has the last word at the process's end. It
also compares contents, so a file that is rewritten with the same bytes is kept only here.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final, NamedTuple

from idunno.models.hosted.file_kinds import DATA, TEMPORARY
from idunno.models.known.store_layouts import LAYOUTS
from idunno.sandbox.kept.layers import is_whiteout
from idunno.sandbox.kept.moving import NOT_THERE, opened, status_of
from idunno.sandbox.kept.names import joined, parents_of
from idunno.sandbox.kept.stores import (
    MARKERS,
    is_backup,
    is_empty_database,
    is_store_data,
    possible_companions,
    stores_in,
)
from idunno.sandbox.secondary.locations import LentLayer, inodes_in

FOLDERS_CACHED_MAX: Final = 4_096


class Store(NamedTuple):
    """Files and folders that are kept together, and each of them whole."""

    keys: list[str]  # a few paths, which are all kept if the store is
    members: Callable[[], list[str]]  # all paths; that may list a folder


class Keeping:
    """The rules for one layer. No answer needs the listing of a folder that has no store, since it
    may have 100,000 uploads. Methods raise OSError."""

    def __init__(self, lent: LentLayer) -> None:
        self._lent = lent
        self._markers: dict[str, set[str]] = {}  # those that each folder has

    def on_name_changed(self, path: str, *, is_folder: bool) -> None:
        folder, _, name = path.rpartition("/")
        if name in MARKERS:
            self._markers.pop(folder, None)
        if is_folder:
            self._markers = {one: markers for one, markers in self._markers.items() if not one.startswith(path)}

    def is_data(self, path: str, status: os.stat_result) -> bool:
        """Whether a change of this entry after the load is kept, even outside a kept store."""
        if stat.S_ISDIR(status.st_mode):
            return self._lent.kinds.of_folder(path) is DATA
        folder, _, name = path.rpartition("/")
        if (kind := self._lent.kinds.of(path)) is TEMPORARY:
            return is_store_data(name, self._markers_in(folder))
        is_of_reader = is_empty_database(name, status.st_size) or is_backup(name, self._companions(folder, name))
        return kind is DATA and not is_of_reader

    def is_as_shipped(self, path: str, status: os.stat_result) -> bool:
        """A container gets its own copy of what it opens for writing, and of the folders above."""
        if (shipped := self.shipped_status(path)) is None:
            return False
        if stat.S_ISDIR(status.st_mode):
            return stat.S_ISDIR(shipped.st_mode)
        return (status.st_size, status.st_mtime_ns) == (shipped.st_size, shipped.st_mtime_ns)

    def shipped_status(self, path: str) -> os.stat_result | None:
        original = self._lent.originals.at(path) if self._lent.layer.in_container else ""
        return os.lstat(original) if original else None

    def stores_around(self, path: str) -> Iterator[Store]:
        """Those of which the entry, or a folder above it, is a member."""
        for member in (path, *parents_of(path)):
            folder, _, name = member.rpartition("/")
            if member in self._lent.layer.volumes:
                yield Store([member], [member].copy)
            if markers := self._markers_in(folder):
                yield from self._folder_stores(folder, name, markers)
            for names in stores_in(self._companions(folder, name)) if member == path else ():
                if name in names:
                    paths = [joined(folder, one) for one in names]
                    yield Store(paths, paths.copy)

    def _folder_stores(self, folder: str, name: str, markers: set[str]) -> Iterator[Store]:
        for layout in LAYOUTS:
            if markers.issuperset(layout.markers) and re.fullmatch(layout.members, name):
                keys = [joined(folder, one) for one in layout.markers if re.fullmatch(layout.members, one)]
                yield Store(keys, partial(self._matching, folder, layout.members))

    def _matching(self, folder: str, pattern: str) -> list[str]:
        names = {*inodes_in(self._lent.root, folder), *self._lent.names_of_image(folder)}
        return [joined(folder, name) for name in names if re.fullmatch(pattern, name)]

    def _companions(self, folder: str, name: str) -> set[str]:
        """The present names that may form a store with this one, and itself."""
        return {name, *self._present(folder, possible_companions(name))}

    def _markers_in(self, folder: str) -> set[str]:
        if (markers := self._markers.get(folder)) is None:
            if len(self._markers) >= FOLDERS_CACHED_MAX:
                self._markers.clear()
            markers = self._markers[folder] = self._present(folder, MARKERS)
        return markers

    def _present(self, folder: str, names: Iterable[str]) -> set[str]:
        """Few of them are, so the quick test comes first."""
        of_image = self._lent.names_of_image(folder)
        try:
            with opened(self._lent.root, folder) as its:
                likely = [
                    one
                    for one in names
                    if one in of_image or os.access(one, os.F_OK, dir_fd=its, follow_symlinks=False)
                ]
        except NOT_THERE:  # it has just been removed
            return set()
        return {one for one in likely if self._exists(joined(folder, one))}

    def _exists(self, path: str) -> bool:
        status = status_of(self._lent.root, path)
        return bool(self._lent.shown_original(path)) if status is None else not is_whiteout(status)
