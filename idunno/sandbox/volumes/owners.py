"""Who owns a volume's files: the node's user for the sandbox, or subordinate ids for a container.

The owner of the top folder is the user of the last process. No process may run during a change.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from idunno.formats.volume_copies import NO_ID
from idunno.sandbox.volumes.trees import Found, walk


class Owner(NamedTuple):
    """Ids as this process sees them."""

    user: int
    group: int


def in_container(own_id: int, root_id: int | None) -> int:
    """`root_id`: that of a container's root; None: the files are the node's."""
    return NO_ID if root_id is None or own_id < root_id else own_id - root_id


def set_owner(path: Path | bytes, user: int, group: int, root_id: int, folder: int | None = None) -> None:
    """The reverse of `in_container`. `folder`: the descriptor to which the path is relative."""
    try:
        os.chown(path, root_id + max(0, user), root_id + max(0, group), dir_fd=folder, follow_symlinks=False)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        os.chown(path, root_id, root_id, dir_fd=folder, follow_symlinks=False)  # this node has fewer subordinate ids


def give_to(top: Path, owner: Owner, root_id: int) -> None:
    """Give a container's user the files of the last user, and the node's. Others keep theirs: an
    entry point may start its server as another user."""
    last_user = top.lstat().st_uid
    if last_user == owner.user:
        return
    for found in walk(top):
        if found.path and (found.status.st_uid == last_user or found.status.st_uid < root_id):
            os.lchown(top / found.path, *owner)
    os.lchown(top, *owner)  # last, so that an interrupted change is repeated


def inherit(top: Path, earlier: Iterable[Found], root_id: int) -> None:
    """Give uploaded files the owners of the same paths in `earlier`, or else that of their folder.
    An entry point may start its server as another user, which must still write them."""
    statuses = {found.path: found.status for found in earlier}
    for found in walk(top):
        if found.status.st_uid < root_id:
            before = statuses.get(found.path) or (top / found.path).parent.lstat()
            os.lchown(top / found.path, before.st_uid, before.st_gid)
            if stat.S_ISDIR(found.status.st_mode) and stat.S_ISDIR(before.st_mode):
                os.chmod(found.handle, usable_mode(before.st_mode, is_folder=True))


def take_back(top: Path) -> None:
    """Give all files to the node's user. A sandboxed process cannot change their modes."""
    for found in walk(top):
        mode = found.status.st_mode
        os.lchown(top / found.path, os.geteuid(), os.getegid())
        if not stat.S_ISLNK(mode):
            os.chmod(found.handle, usable_mode(mode, is_folder=stat.S_ISDIR(mode)))


def usable_mode(mode: int, *, is_folder: bool) -> int:
    return mode & 0o777 | (0o700 if is_folder else 0o600)
