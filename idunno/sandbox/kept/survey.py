"""Sorts the entries of a layer into those that are kept, and the others (decision 124)."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from idunno.models.hosted.companions import is_database_file
from idunno.models.hosted.file_kinds import DATA, DROPPED, TEMPORARY
from idunno.sandbox.kept import baselines
from idunno.sandbox.kept.baselines import JOURNALS, Baseline, folder_stamp, stamp_of
from idunno.sandbox.kept.contents import content_digest
from idunno.sandbox.kept.layers import OPAQUE_FILE, WHITEOUT, Layer, is_whiteout, opened_root
from idunno.sandbox.kept.loans import Loan
from idunno.sandbox.kept.moving import FILE, FOLDER, entries_of, handle, opened
from idunno.sandbox.kept.names import joined, parents_of
from idunno.sandbox.kept.stores import is_store_data, stores_in
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import UNFINISHED

_EMPTY_DATABASES: Final = (*JOURNALS, ".db", ".sqlite", ".sqlite3")
"""A mere query creates these."""
_PAGE_BYTES_MIN: Final = 512
"""The size of a database is a multiple of this, so few other files are opened."""


class Written(NamedTuple):
    """A file that has changed since the load."""

    size: int
    is_database: bool = False


class Kept(NamedTuple):
    """What is kept of one folder."""

    files: set[str]
    folders: dict[str, Kept]
    others: set[str]  # the names of which nothing is kept

    def walk(self, path: str = "") -> Iterator[tuple[str, Kept]]:
        """This folder and those in it, with their paths."""
        yield path, self
        for name, inner in self.folders.items():
            yield from inner.walk(joined(path, name))


class Survey:
    """The layer of the process in `folder`, which may be running. `volume`: the one that has the
    `loan`. `loaded_ns`: as in Baseline.of. Raises OSError."""

    def __init__(self, folder: Path, loan: Loan, volume: Path | None = None, loaded_ns: int = 0) -> None:
        self.layer = layer = Layer.of(folder)
        self._kinds, self._baseline, self.keeps = layer.kinds, Baseline.of(folder, loaded_ns), loan.keeps
        self._lent = loan.paths(layer.bases)
        self._declared = _by_folder(filter(None, map(layer.bases.path_of_declared, loan.declared)))
        self._whole = set(filter(None, map(layer.bases.path_of_declared, loan.whole)))
        self._above_whole = {parent for path in self._whole for parent in parents_of(path)}
        self._counts_writes = self._baseline.has_loaded or (
            volume is not None and baselines.has_converted(baselines.missing_in(folder, self._lent), layer, volume)
        )
        self.data: dict[str, Written] = {}
        """The files with data that the process has written, except the lent ones."""
        self.temporary: dict[str, Written] = {}
        self._unseen = _by_folder(self._baseline.shipped if self._baseline.has_loaded else ())
        self.deleted: set[str] = set()
        """The paths of the shipped files and folders that it has deleted."""
        self.links: set[str] = set()
        """The kept symbolic links that were not lent."""
        self.kept = Kept(set(), {}, set())
        with opened_root(folder) as root:
            if root is not None:
                self.kept = self._folder(root, "", is_whole=False)
                self.deleted.update(joined(path, name) for path, names in self._unseen.items() for name in names)

    @property
    def has_data(self) -> bool:
        return bool(self.data or self.deleted)

    @property
    def kept_deletions(self) -> set[str]:
        """Those that last. An ephemeral app has them only in the paths that take over its files."""
        return {path for path in self.deleted if self.keeps or not self._whole.isdisjoint(parents_of(path))}

    def _folder(self, folder: int, path: str, *, is_whole: bool) -> Kept:
        entries = entries_of(folder)
        lent = self._lent.get(path, set()) - self._declared.get(path, set())
        kept = Kept({name for name in lent if entries.get(name) == FILE}, {}, set())
        if shipped := self._unseen.get(path):
            shipped.difference_update([name for name in shipped if name in entries])
        for name in entries.keys() - kept.files:
            self._sort(folder, path, name, entries, kept, is_whole=is_whole)
        if kept.others or kept.folders:
            for name in self._members_of_kept_stores(path, entries, kept) - kept.files:
                self._sort(folder, path, name, entries, kept, is_whole=True)
        return kept

    def _members_of_kept_stores(self, path: str, entries: dict[str, int], kept: Kept) -> set[str]:
        with_files = kept.files | {
            name for name, one in kept.folders.items() if any(its.files for _, its in one.walk())
        }
        declared = [{name} for name in kept.folders if joined(path, name) in self.layer.volumes]
        stores = (stores_in(entries) if with_files else []) + declared
        return {name for store in stores if not store.isdisjoint(with_files) for name in store}

    def _sort(self, folder: int, path: str, name: str, entries: dict[str, int], kept: Kept, *, is_whole: bool) -> None:
        inner = joined(path, name)
        is_whole = is_whole or inner in self._whole
        kept.others.add(name)
        if name in self._declared.get(path, ()) or name.startswith(UNFINISHED):
            return
        with suppress(FileNotFoundError, NotADirectoryError):  # the app has just removed it
            if entries[name] != FOLDER:
                if self._is_file_kept(folder, inner, entries, is_whole=is_whole):
                    kept.files.add(name)
                    kept.others.remove(name)
            elif (its := self._inner_folder(folder, inner, is_whole=is_whole)) is not None:
                kept.folders[name] = its
                kept.others.remove(name)

    def _inner_folder(self, parent: int, path: str, *, is_whole: bool) -> Kept | None:
        kind, is_lent = self._kinds.of_folder(path), path in self._lent
        if kind is DROPPED and not (is_whole or is_lent or path in self._above_whole):
            return None
        if path.count("/") >= trees.DEPTH_MAX:  # its copy then fails, and says why
            return Kept(set(), {}, set()) if kind is DATA else None
        with opened(parent, path.rpartition("/")[2]) as folder:
            stamp = folder_stamp(folder, self.layer)
            is_new = self._counts_writes and not self._baseline.has(path, stamp, os.fstat(folder))
            if is_new and stamp == "opaque":
                self._on_deleted(path)
            kept = self._folder(folder, path, is_whole=is_whole)
        is_empty = kept.others <= {OPAQUE_FILE}
        is_wanted = is_lent or (is_new and self.keeps and kind is DATA)
        return kept if kept.files or kept.folders or is_whole or (is_empty and is_wanted) else None

    def _is_file_kept(self, folder: int, path: str, entries: dict[str, int], *, is_whole: bool) -> bool:
        parent, _, name = path.rpartition("/")
        status = os.lstat(name, dir_fd=folder)
        is_changed = self._counts_writes and not self._baseline.has(path, stamp_of(status), status)
        if self.layer.in_container and (is_whiteout(status) or name.startswith(WHITEOUT)):
            if is_changed and name != OPAQUE_FILE:
                self._on_deleted(joined(parent, name.removeprefix(WHITEOUT)))
            return False
        if not (stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)):
            return False
        is_kept = is_whole or (is_changed and self._note_change(folder, path, status, entries) and self.keeps)
        if is_kept and stat.S_ISLNK(status.st_mode):
            self.links.add(path)
        return is_kept

    def _note_change(self, folder: int, path: str, status: os.stat_result, entries: dict[str, int]) -> bool:
        """Returns whether it is one of data."""
        name, kind, size = path.rpartition("/")[2], self._kinds.of(path), status.st_size
        if kind is DROPPED or (not size and name.endswith(_EMPTY_DATABASES)):
            return False
        if self.layer.is_as_shipped(path, status) or self._has_content_of_load(folder, path):
            return False
        is_database = size % _PAGE_BYTES_MIN == 0 and is_database_file(handle(folder, name))
        if kind is TEMPORARY and not is_store_data(name, entries):
            if size:
                self.temporary[path] = Written(size, is_database)
            return False
        self.data[_without_journal(path)] = Written(size, is_database or name.endswith(JOURNALS))
        return True

    def _has_content_of_load(self, folder: int, path: str) -> bool:
        path = _without_journal(path)
        if (digest := self._baseline.digests.get(path)) is None:
            return False
        with suppress(OSError):  # it is no regular file any more
            return content_digest(folder, path.rpartition("/")[2]) == digest
        return False

    def _on_deleted(self, path: str) -> None:
        if self._baseline.has_loaded:
            self.deleted.update(one for one in self.layer.shipped_at(path) if self._kinds.of(one) is DATA)


def _by_folder(paths: Iterable[str]) -> dict[str, set[str]]:
    names: dict[str, set[str]] = {}
    for path in paths:
        folder, _, name = path.rpartition("/")
        names.setdefault(folder, set()).add(name)
    return names


def _without_journal(path: str) -> str:
    return next((path.removesuffix(ending) for ending in JOURNALS if path.endswith(ending)), path)
