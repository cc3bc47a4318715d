"""Follows the names in a volume's folder and in its process's layer, and keeps the replica equal.

An overlay makes one change from several, through its work folder. So a change of names is not
repeated. Each path that it has touched is compared with the ledger instead.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from idunno.formats.volume_copies import DELETED_FILE
from idunno.models.hosted.file_kinds import DATA
from idunno.sandbox.kept import deleted
from idunno.sandbox.kept.layers import is_whiteout
from idunno.sandbox.kept.moving import handle, status_of
from idunno.sandbox.kept.names import below, joined
from idunno.sandbox.kept.stores import JOURNALS, without_journal
from idunno.sandbox.secondary.keeping import Keeping
from idunno.sandbox.secondary.ledger import FOLDER, OF_IMAGE, Entry
from idunno.sandbox.secondary.locations import LentLayer, Locations, identity, inodes_in, is_shared_memory
from idunno.sandbox.secondary.replica import Replica
from idunno.sandbox.volumes.layout import DIGESTS


class Spot(NamedTuple):
    """A path of the mount."""

    top: int  # the descriptor of the volume's folder, or of the layer
    path: str  # below it
    name: str  # in the volume

    def status(self) -> os.stat_result | None:
        return status_of(self.top, self.path)


def _is_scratch(spot: Spot, status: os.stat_result) -> bool:
    """SQLite makes these for a query too, which would then wait for the secondary."""
    if not stat.S_ISREG(status.st_mode):
        return False
    if status.st_size or (database := without_journal(spot.path)) == spot.path:
        return is_shared_memory(spot.top, spot.path)
    return status_of(spot.top, database) is not None


class Tracker:
    """For one process, from the end of its lending on. Methods raise OSError."""

    def __init__(self, replica: Replica, locations: Locations, lent: LentLayer) -> None:
        self._replica, self._ledger, self._locations = replica, replica.ledger, locations
        self._lent, self.keeping = lent, Keeping(lent)
        self._of_load: set[str] | None = set()  # the paths of the data that it has written; None: it has ended
        self._deleted = deleted.read(Path(handle(locations.files)))
        self._unlisted = set(self._deleted)  # the first new deletion replaces the list at the secondary

    def in_volume(self, path: str) -> Spot:
        return Spot(self._locations.files, path, path)

    def in_layer(self, path: str) -> Spot:
        return Spot(self._lent.root, path, self._lent.name_of(path))

    def on_loaded(self) -> None:
        self._of_load = None

    def on_rename(self, old: Spot | None, new: Spot | None) -> None:
        """None: it is an overlay's work folder."""
        if new is not None:
            if old is not None and (status := new.status()) is not None and self._move(old, new, status):
                self.on_change(new, status, was_kept=True)
            else:
                self.look(new, may_be_copy=old is None)
        if old is not None:
            self.look(old)

    def look(self, spot: Spot, *, may_be_copy: bool = False) -> None:
        """Its entry may be new, another one, or gone."""
        entry, status = self._ledger.find(spot.name), spot.status()
        self.keeping.on_name_changed(spot.path, is_folder=(inode := identity(status)) == FOLDER)
        if entry is not None:
            if inode is None:
                self._note_removal(spot, entry.inode)
            self._replica.prune(entry, spot.name, self._locations.has)
        if status is None or is_whiteout(status):
            self._note_deletion(spot)
        elif not (may_be_copy and entry is None and self.keeping.is_as_shipped(spot.path, status)):
            self.on_change(spot, status, was_kept=entry is not None)

    def emptied_copy(self, spot: Spot) -> int | None:
        """The inode, if an overlay has copied a file without its content, for O_TRUNC."""
        entry, status, shipped = self._ledger.find(spot.name), spot.status(), self.keeping.shipped_status(spot.path)
        if entry is None or status is None or shipped is None or entry.inode != status.st_ino:
            return None
        return entry.inode if shipped.st_size and not status.st_size else None

    def on_change(self, spot: Spot, status: os.stat_result, *, was_kept: bool = False) -> None:
        """Add the entry if it is kept, and likewise what is below it."""
        if (inode := identity(status)) is None or _is_scratch(spot, status):
            return
        if inode != FOLDER and self._is_journal_of_kept(spot):  # each commit may make one, so the rules are skipped
            self._replica.add(spot.name, inode)
        elif spot.top == self._locations.files:
            self._add_whole(spot)
        elif self._lent.may_keep(spot.path) and self._keep(spot, status, inode, was_kept=was_kept) and inode == FOLDER:
            self._change_entries(spot)

    def _keep(self, spot: Spot, status: os.stat_result, inode: int, *, was_kept: bool) -> bool:
        """Returns False if nothing more is to do, also below it."""
        stores = [(store, list(map(self._has, store.keys))) for store in self.keeping.stores_around(spot.path)]
        is_whole = any(any(kept) for _, kept in stores)
        if not (is_whole or was_kept):
            if not self.keeping.is_data(spot.path, status):
                return False
            if self._of_load is not None:
                self._of_load.add(spot.path)
                return True
            self._note_digest(without_journal(spot.path), [key for store, _ in stores for key in store.keys])
        if is_whole:
            self._add_whole(spot)
        else:
            self._replica.add(spot.name, inode)
        for store, kept in stores if is_whole or inode != FOLDER else ():
            is_complete = all(kept) and spot.path not in store.keys
            for path in () if is_complete else store.members():
                self._add_whole(self.in_layer(path))
        return not is_whole

    def _note_digest(self, path: str, keys: list[str]) -> None:
        """For kept/unchanged.py, if this file alone shows whether its store has changed."""
        if all(without_journal(key) == path for key in keys) and (digest := self._lent.loaded_digest(path)):
            self._replica.extend_list(DIGESTS, [(self._lent.name_of(path), digest)])

    def _move(self, old: Spot, new: Spot, status: os.stat_result) -> bool:
        """Rename at the secondary too, if the names allow that. Else the files are sent again."""
        entry = self._ledger.find(old.name)
        if entry is None or identity(status) != entry.inode or self._has_root(old, new):
            return False
        # After an exchange, or if the folder is both in the volume's folder and in the layer.
        is_shared = self._locations.has(old.name, entry.inode) or bool(self._entries_of(new))
        self.keeping.on_name_changed(new.path, is_folder=entry.inode == FOLDER)
        if is_shared or not self._may_be_kept(new, status):
            return False
        self._note_removal(old, entry.inode)
        self._replica.move(entry, old.name, new.name)
        return True

    def _change_entries(self, folder: Spot) -> None:
        """A renamed folder brings files that were not kept, which are new under these names."""
        for inner in self._unknown_in(folder):
            if (status := inner.status()) is not None:
                self.on_change(inner, status)

    def _add_whole(self, spot: Spot) -> None:
        """With all below it, and in a container with what only its image has."""
        is_in_layer, status = spot.top == self._lent.root, spot.status()
        if status is not None:
            inode = None if _is_scratch(spot, status) else identity(status)
        elif is_in_layer and (original := self._lent.shown_original(spot.path)):
            inode = FOLDER if stat.S_ISDIR(os.lstat(original).st_mode) else OF_IMAGE
        else:
            inode = None
        if inode is None or (is_in_layer and spot.path in self._lent.declared):
            return
        self._replica.add(spot.name, inode)
        if inode == FOLDER:
            of_image = self._lent.names_of_image(spot.path) if is_in_layer else ()
            for inner in {*(self._unknown_in(spot) if status else ()), *(self._inner(spot, one) for one in of_image)}:
                self._add_whole(inner)

    def _unknown_in(self, folder: Spot) -> Iterator[Spot]:
        """Its folders, and the files that the ledger lacks."""
        known = self._entries_of(folder)
        for own_name, inode in inodes_in(folder.top, folder.path).items():
            if inode == FOLDER or own_name not in known or known[own_name].inode != inode:
                yield self._inner(folder, own_name)

    def _entries_of(self, folder: Spot) -> Mapping[str, Entry]:
        entry = self._ledger.find(folder.name)
        return {} if entry is None or entry.children is None else entry.children

    def _inner(self, folder: Spot, own_name: str) -> Spot:
        return (self.in_layer if folder.top == self._lent.root else self.in_volume)(joined(folder.path, own_name))

    def _has(self, path: str) -> bool:
        return self._ledger.find(self._lent.name_of(path)) is not None

    def _has_root(self, *spots: Spot) -> bool:
        """Whether the names below one of these may not follow from its own."""
        paths = [spot.path for spot in spots if spot.top == self._lent.root]
        return any(below(root, path) is not None for path in paths for root in self._lent.roots)

    def _may_be_kept(self, spot: Spot, status: os.stat_result) -> bool:
        if spot.top == self._locations.files:
            return True
        if not self._lent.may_keep(spot.path):
            return False
        stores = self.keeping.stores_around(spot.path)
        return self.keeping.is_data(spot.path, status) or any(any(map(self._has, store.keys)) for store in stores)

    def _is_journal_of_kept(self, spot: Spot) -> bool:
        if not spot.path.endswith(JOURNALS) or not (
            spot.top == self._locations.files or self._lent.may_keep(spot.path)
        ):
            return False
        database = self._ledger.find(without_journal(spot.name))
        return database is not None and database.inode != FOLDER

    # -- removals ----------------------------------------------------------------------------------

    def _note_removal(self, spot: Spot, inode: int) -> None:
        """A load that removes a kept file converts it, so all that it has written is kept."""
        if self._of_load is None or spot.top != self._lent.root or spot.path.endswith(JOURNALS):
            return
        kind = self._lent.kinds.of_folder(spot.path) if inode == FOLDER else self._lent.kinds.of(spot.path)
        if kind is DATA and not any(self.keeping.stores_around(spot.path)):
            written, self._of_load = self._of_load, None
            for one in map(self.in_layer, sorted(written)):
                if (status := one.status()) is not None and not stat.S_ISDIR(status.st_mode):
                    self.on_change(one, status)

    def _note_deletion(self, spot: Spot) -> None:
        if spot.top == self._lent.root and self._of_load is None:
            paths = (path for path in self._lent.originals.walk(spot.path) if self._lent.kinds.of(path) is DATA)
            names = {self._lent.name_of(path) for path in paths if self._lent.may_keep(path)}
            if names := names - self._deleted:
                self._replica.extend_list(DELETED_FILE, sorted(names | self._unlisted))
                self._deleted.update(names)
                self._unlisted = set()
