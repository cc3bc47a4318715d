"""Gives a staged file a name that must be new, so that it replaces no other writer's file."""

from __future__ import annotations

import ctypes
import errno
import os
from contextlib import suppress
from typing import Final

_RENAMEAT2: Final = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)
_RENAME_NOREPLACE: Final = 1
_UNSUPPORTED: Final = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)


def rename_if_absent(directory: int, staged: str, name: str) -> bool:
    """In one step. False: the file system cannot do that, and nothing has changed. Raises
    FileExistsError, and other OSErrors."""
    for move in (_link, _rename_without_replacing):
        try:
            move(directory, staged, name)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            unlink(directory, staged)
            return True
    return False


def reserve_and_rename(directory: int, staged: str, name: str) -> None:
    """Where `rename_if_absent` is not possible. It replaces only an empty file of its own, which
    readers can see for a moment. Raises FileExistsError, and other OSErrors."""
    create_empty(directory, name)
    try:
        os.rename(staged, name, src_dir_fd=directory, dst_dir_fd=directory)
    except OSError:
        if not os.lstat(name, dir_fd=directory).st_size:  # else only the rename's reply was lost
            unlink(directory, name)
        raise


def refuses_second_create(directory: int, staged: str, name: str) -> bool:
    """Tries `rename_if_absent` twice with two new names, and removes both. The first shows that the
    file system has the operation, since the kernel may refuse the second without asking it."""
    try:
        for _ in range(2):
            create_empty(directory, staged)
            try:
                if not rename_if_absent(directory, staged, name):
                    return False
            except FileExistsError:
                return True
        return False
    finally:
        unlink(directory, staged)
        unlink(directory, name)


def create_empty(directory: int, name: str) -> None:
    os.close(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666, dir_fd=directory))


def unlink(directory: int, name: str) -> None:
    with suppress(FileNotFoundError):  # another task was faster
        os.unlink(name, dir_fd=directory)


def _link(directory: int, staged: str, name: str) -> None:
    try:
        os.link(staged, name, src_dir_fd=directory, dst_dir_fd=directory, follow_symlinks=False)
    except FileExistsError:
        # NFS repeats a request whose reply was lost, and then meets its own link.
        own, present = os.lstat(staged, dir_fd=directory), os.lstat(name, dir_fd=directory)
        if not (present.st_nlink > 1 and os.path.samestat(own, present)):
            raise


def _rename_without_replacing(directory: int, staged: str, name: str) -> None:
    if _RENAMEAT2 is None:
        raise OSError(errno.ENOSYS, "the C library has no renameat2")
    if _RENAMEAT2(directory, os.fsencode(staged), directory, os.fsencode(name), _RENAME_NOREPLACE):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
