"""Brings the replica up to date with what happens between two processes: taking back, lending, and
the first fill of a declared path. These move and add files, but write into none."""

from __future__ import annotations

from collections.abc import Collection

from idunno.formats.volume_copies import DELETED_FILE, PLACES_FILE
from idunno.sandbox.kept.names import joined, parents_of
from idunno.sandbox.secondary.ledger import FOLDER, Ledger
from idunno.sandbox.secondary.locations import Locations, is_shared_memory, listings
from idunno.sandbox.secondary.replica import Replica
from idunno.sandbox.volumes.layout import DIGESTS


def compare(replica: Replica, locations: Locations, written: Collection[int] = ()) -> None:
    """`written`: the inodes whose content may have changed all the same. Raises OSError."""
    replica.remove_lists([DELETED_FILE, DIGESTS])
    for name in (PLACES_FILE, DELETED_FILE):  # these are replaced, so any file may have their inodes now
        if (entry := replica.ledger.find(name)) is not None:
            replica.remove(entry, name)
    lacking = _present(replica.ledger, locations)
    folders = {name.rpartition("/")[0] for name in lacking}
    folders.update(*map(parents_of, list(folders)))

    def stays(name: str, inode: int) -> bool:
        if inode in written:
            return False
        if lacking.get(name) == inode:
            del lacking[name]
            return True
        return inode == FOLDER and name in folders

    replica.prune(replica.ledger.top, "", stays)
    for name, inode in lacking.items():
        replica.add(name, inode)
    replica.send_owners()


def _present(ledger: Ledger, locations: Locations) -> dict[str, int]:
    """The inode for each name. The ledger has all that can be lent, maybe under another name."""
    present = {
        joined(folder, own_name): inode
        for folder, inodes in listings(locations.files)
        for own_name, inode in inodes.items()
        if inode == FOLDER or not is_shared_memory(locations.files, joined(folder, own_name))
    }

    def is_lent(name: str, inode: int) -> bool:
        return ledger.find(name) is not None if inode == FOLDER else ledger.has_inode(inode)

    for name, inode in () if locations.lent is None else locations.lent.entries(is_lent):
        present.setdefault(name, inode)
    return present
