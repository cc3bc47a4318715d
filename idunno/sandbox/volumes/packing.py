"""Turns a volume's files into a copy, and back. `root_id` is as in `owners.in_container`."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from idunno.formats import volume_copies
from idunno.formats.volume_copies import FILE, FOLDER, HARD_LINK, LINK, NO_ID, Count, Entry
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.owners import in_container, set_owner, usable_mode
from idunno.sandbox.volumes.parts import Content


def entries(top: Path, root_id: int | None, walk: trees.Walk = trees.walk) -> Iterator[tuple[Entry, trees.Found]]:
    """Pipes, sockets and devices hold no data, and are left out."""
    first_paths: dict[int, str] = {}
    for found in walk(top):
        status = found.status
        user, group = in_container(status.st_uid, root_id), in_container(status.st_gid, root_id)
        entry = Entry(found.path, FILE, stat.S_IMODE(status.st_mode), user, group, status.st_mtime_ns, status.st_size)
        if stat.S_ISDIR(status.st_mode):
            yield entry._replace(kind=FOLDER, modified_ns=0, size=0), found  # a passing lock file is no change
        elif stat.S_ISLNK(status.st_mode):
            yield entry._replace(kind=LINK, size=0, target=os.readlink("", dir_fd=found.descriptor)), found
        elif status.st_ino in first_paths:
            yield entry._replace(kind=HARD_LINK, size=0, target=first_paths[status.st_ino]), found
        elif stat.S_ISREG(status.st_mode):
            if status.st_nlink > 1:
                first_paths[status.st_ino] = found.path
            yield entry, found


def content(top: Path, root_id: int | None) -> Content:
    """That of files which no process uses."""
    for entry, found in entries(top, root_id):
        yield entry, trees.pieces_of(found) if entry.kind == FILE else ()


def unpack(source: BinaryIO, top: Path, root_id: int | None, count: Count = lambda added: None) -> None:
    """Create the folder from a copy, and sync it. Raises Corrupt and OSError."""
    top.mkdir()
    for entry in volume_copies.unpack(source, top, count):
        path, mode = top / entry.path, entry.mode & ~stat.S_ISUID
        if entry.kind == LINK:
            path.symlink_to(entry.target)
        if root_id is None or entry.user == NO_ID:
            mode = usable_mode(mode, is_folder=entry.kind == FOLDER)
        else:
            set_owner(path, entry.user, entry.group, root_id)
        if entry.kind in (FILE, FOLDER):
            path.chmod(mode)
        if entry.kind != FOLDER:
            os.utime(path, ns=(entry.modified_ns, entry.modified_ns), follow_symlinks=False)
    trees.sync_tree(top)
