"""Sorts the entries of a layer into those that are kept, and the others (decision 124)."""

from __future__ import annotations

import os
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from idunno.models.hosted.companions import is_database_file
from idunno.models.hosted.file_kinds import DATA, DROPPED, TEMPORARY
from idunno.sandbox.kept.baselines import Baseline, Listing, folder_stamp, stamp_of
from idunno.sandbox.kept.changes import Changes
from idunno.sandbox.kept.layers import OPAQUE_FILE, WHITEOUT, Layer, is_whiteout, opened_root, shows_original
from idunno.sandbox.kept.loans import Loan
from idunno.sandbox.kept.moving import FILE, FOLDER, NOT_THERE, entries_of, handle, opened
from idunno.sandbox.kept.names import by_folder, is_within, joined, parents_of
from idunno.sandbox.kept.originals import Originals
from idunno.sandbox.kept.stores import JOURNALS, is_backup, is_empty_database, is_store_data, stores_in, without_journal
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import DISCARDED, UNFINISHED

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
        self.baseline = baseline = Baseline.of(folder, loaded_ns)
        self._loan, self._kinds, self._originals = loan, layer.kinds, Originals(folder, layer)
        self.changes = Changes(baseline, self._originals, is_final=folder.parent.name == DISCARDED)
        self._lent, self._held = loan.whereabouts(layer.bases, volume)
        self._declared = set(filter(None, map(layer.bases.path_of_declared, loan.declared)))
        self._whole = set(filter(None, map(layer.bases.path_of_declared, loan.whole)))
        self._above_whole = {parent for path in self._whole for parent in parents_of(path)}
        # A set of 0.8.0 does not say where its working directory is, and so where those paths are.
        self._keeps = loan.keeps or (bool(loan.whole) and layer.working is None)
        self._counts_writes = baseline.has_loaded or (bool(self._lent) and Listing(folder, self._lent).has_converted())
        self._unseen = by_folder(baseline.shipped if self._counts_writes else ())
        self.data: dict[str, Written] = {}
        """The files with data that the process has written, except the lent ones."""
        self.temporary: dict[str, Written] = {}
        self.deleted: set[str] = set()
        """The paths of the shipped files and folders that it has deleted."""
        self.borrowed: dict[str, str] = {}
        """The kept entries whose content only the version has, with where that is; "": it is gone.
        They are a sandbox's links to large files, and a store's parts in a container's image."""
        self.opaque: set[str] = set()
        """The folders that hide those of its image."""
        self.kept = Kept(set(), {}, set())
        with opened_root(folder) as root:
            if root is not None:
                self._root = root
                self.kept = self._folder(root, "", is_whole=False)
                self._settle_deletions()

    @property
    def has_data(self) -> bool:
        return bool(self.data or self.deleted)

    def deletions(self, listed: set[str]) -> set[str]:
        """The volume's list after this process. An ephemeral app adds to it only in the paths that
        take over its files."""
        name_of = self.layer.bases.name_of
        lasting = (path for path in self.deleted if self._keeps or not self._whole.isdisjoint(parents_of(path)))
        restored = map(name_of, self.changes.restored if self._keeps else ())
        return listed.difference(self.baseline.obsolete, restored).union(map(name_of, lasting))

    def _folder(self, folder: int, path: str, *, is_whole: bool) -> Kept:
        entries, lent = entries_of(folder), self._lent.get(path, set())
        kept = Kept({name for name in lent if entries.get(name) == FILE}, {}, set())
        if shipped := self._unseen.get(path):
            shipped.difference_update([name for name in shipped if name in entries])
        for name in entries.keys() - kept.files:
            self._sort(folder, path, name, entries, kept, is_whole=is_whole)
        for members in self._kept_stores(path, entries, kept):
            if any(self._held.get(joined(path, name)) == FILE for name in members):
                _leave_out(members - lent, path, kept, self._lent)  # parts of two stores would make a damaged one
                continue
            for name in members.intersection(entries) - kept.files:
                self._sort(folder, path, name, entries, kept, is_whole=True)
            self._borrow(path, members)
        return kept

    def _kept_stores(self, path: str, entries: dict[str, int], kept: Kept) -> list[set[str]]:
        with_files = kept.files | {name for name, one in kept.folders.items() if _has_files(one)}
        if not with_files:
            return []
        return [store for store in stores_in(self._names_seen(path, entries)) if not store.isdisjoint(with_files)]

    def _names_seen(self, path: str, entries: dict[str, int]) -> Collection[str]:
        """A container also sees those of its image."""
        of_image = self._originals.entries(path) if self.layer.in_container else None
        return entries.keys() | of_image.keys() if of_image else entries

    def _sort(self, folder: int, path: str, name: str, entries: dict[str, int], kept: Kept, *, is_whole: bool) -> None:
        inner = joined(path, name)
        is_whole = is_whole or inner in self._whole
        kept.others.add(name)
        if inner in self._declared or name.startswith(UNFINISHED):
            return
        if inner in self._held and not self._held[inner] == entries[name] == FOLDER:
            return  # no file of the volume is replaced
        with suppress(*NOT_THERE):  # the app has just removed it
            if entries[name] != FOLDER:
                if self._is_file_kept(folder, inner, entries, is_whole=is_whole):
                    kept.files.add(name)
                    kept.others.remove(name)
            elif (its := self._inner_folder(folder, inner, is_whole=is_whole)) is not None:
                kept.folders[name] = its
                kept.others.remove(name)

    def _inner_folder(self, parent: int, path: str, *, is_whole: bool) -> Kept | None:
        is_lent = path in self._lent
        kind = DATA if is_lent else self._kinds.of_folder(path)
        if kind is DROPPED and not (is_whole or path in self._above_whole):
            return None
        if path.count("/") > trees.DEPTH_MAX:  # its copy then fails, and says why
            return Kept(set(), {}, set()) if kind is DATA else None
        with opened(parent, path.rpartition("/")[2]) as folder:
            stamp = folder_stamp(folder, self.layer)
            is_new = self._counts_writes and self.changes.is_new(path, stamp, os.fstat(folder))
            if stamp == "opaque":
                self.opaque.add(path)
                self.deleted.update(self._originals.walk(path) if is_new else ())
            kept = self._folder(folder, path, is_whole=is_whole)
            if path in self.layer.volumes and not is_whole and _has_files(kept):  # its image says that it is a store
                kept = self._folder(folder, path, is_whole=True)
        if kept.files or kept.folders or is_whole or is_lent:
            return kept
        # A container's layer gets a folder of its image as soon as anything is written in there.
        is_made = is_new and (stamp == "opaque" or not (self.layer.in_container and self._is_shipped_folder(path)))
        is_certain = self.baseline.stamps is not None or not kept.others  # else the folder has only a ctime
        return kept if is_made and is_certain and self._keeps and kind is DATA else None

    def _is_shipped_folder(self, path: str) -> bool:
        return not self.layer.lower or os.path.isdir(self._originals.at(path))

    def _is_file_kept(self, folder: int, path: str, entries: dict[str, int], *, is_whole: bool) -> bool:
        parent, _, name = path.rpartition("/")
        status = os.lstat(name, dir_fd=folder)
        if self.layer.in_container and (is_whiteout(status) or name.startswith(WHITEOUT)):
            if self._counts_writes and name != OPAQUE_FILE and self.changes.is_new(path, stamp_of(status), status):
                self.deleted.update(self._originals.walk(joined(parent, name.removeprefix(WHITEOUT))))
            return False
        if not (stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)):
            return False
        is_lent = name in self._lent.get(parent, ())
        is_kept = is_whole or is_lent or (self._note_change(folder, path, status, entries) and self._keeps)
        if is_kept and self.layer.in_container:  # it may have replaced a folder
            self.deleted.update(one for one in self._originals.walk(path) if one != path and self._counts_writes)
        elif is_kept and stat.S_ISLNK(status.st_mode):
            original = self._originals.linked_by(os.readlink(name, dir_fd=folder))
            self.borrowed |= {} if original is None else {path: original}
        return is_kept

    def _note_change(self, folder: int, path: str, status: os.stat_result, entries: dict[str, int]) -> bool:
        """Returns whether the file has new data."""
        if not (
            self._loan.has_lent(status) or (self._counts_writes and self.changes.has_changed(folder, path, status))
        ):
            return False
        name, kind, size = path.rpartition("/")[2], self._kinds.of(path), status.st_size
        if kind is DROPPED or is_empty_database(name, size) or is_backup(name, entries):
            return False
        is_database = size % _PAGE_BYTES_MIN == 0 and is_database_file(handle(folder, name))
        if kind is TEMPORARY and not is_store_data(name, self._names_seen(path.rpartition("/")[0], entries)):
            if size:
                self.temporary[path] = Written(size, is_database)
            return False
        self.data[without_journal(path)] = Written(size, is_database or name.endswith(JOURNALS))
        return True

    def _borrow(self, path: str, members: set[str]) -> None:
        for name in members if self.layer.in_container else ():
            shown = (one for one in self._originals.walk(joined(path, name)) if shows_original(self._root, one))
            self.borrowed |= {one: self._originals.at(one) for one in shown if one not in self._declared}

    def _settle_deletions(self) -> None:
        """A checkpoint removes a shipped journal, but the shipped database needs it."""
        unseen = (joined(path, name) for path, names in self._unseen.items() for name in names)
        self.deleted = {
            path
            for path in self.deleted.union(unseen)
            if self._kinds.of(path) is DATA
            and not is_within(path, self._declared)
            and without_journal(path) not in self.changes.restored
        }


def _has_files(kept: Kept) -> bool:
    return any(its.files for _, its in kept.walk())


def _leave_out(names: set[str], path: str, kept: Kept, lent_folders: Collection[str]) -> None:
    for name in names:
        if (name in kept.files or name in kept.folders) and joined(path, name) not in lent_folders:
            kept.files.discard(name)
            kept.folders.pop(name, None)
            kept.others.add(name)
