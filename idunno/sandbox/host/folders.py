# Moves files into and out of the folder of a sandboxed process. These functions block on the disk:
# call them in a thread.
#
# Rule 1: a file goes in as a hard link, so that it costs no time and no space.
# Rule 2: the process may leave anything behind. No link is followed, and folders of any depth are
#         removed.
from __future__ import annotations

import errno
import itertools
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

ENTRY_BYTES: Final = 16 * 1024
"""Charged for each file besides its content, so that the disk limit also bounds their number."""
_NO_LINKS: Final = (errno.EXDEV, errno.EPERM, errno.EOPNOTSUPP, errno.EMLINK)


def link(source: str, target: str) -> None:
    """Let the file or folder `source` appear as `target`. Files that are there already stay."""
    os.makedirs(os.path.dirname(target), exist_ok=True)
    if not os.path.isdir(source):
        _link_file(source, target)
        return
    for folder, _, names in os.walk(source):
        destination = os.path.normpath(os.path.join(target, os.path.relpath(folder, source)))
        os.makedirs(destination, exist_ok=True)
        for name in names:
            _link_file(os.path.join(folder, name), os.path.join(destination, name))


def _link_file(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except FileExistsError:
        return
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        from shutil import copy2

        copy2(source, target)


def take(source: str, target: str, size: int) -> bool:
    """Move a file out of a process's own folder. Returns False, and leaves nothing at `target`,
    unless it is a plain file of that size."""
    try:
        os.rename(source, target)
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return False
    return _keep_if_plain(target, size)


def take_copy(source: str, target: str, size: int) -> bool:
    """As `take`, but the file stays where it is."""
    from shutil import copyfile

    try:
        descriptor = os.open(source, os.O_PATH | os.O_NOFOLLOW)
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return False
    try:
        if is_taken := _is_plain(os.fstat(descriptor), size):
            copyfile(f"/proc/self/fd/{descriptor}", target)
    finally:
        os.close(descriptor)
    return is_taken and _keep_if_plain(target, size)  # the process may have written meanwhile


def _keep_if_plain(path: str, size: int) -> bool:
    if not (is_plain := _is_plain(os.lstat(path), size)):
        remove(path)
    return is_plain


def _is_plain(found: os.stat_result, size: int) -> bool:
    return stat.S_ISREG(found.st_mode) and found.st_size == size and bool(found.st_mode & stat.S_IRUSR)


def entries(folder: str) -> Iterator[tuple[str, os.stat_result]]:
    """Everything below the folder. Raises OSError for a folder that cannot be listed."""
    pending = [folder]
    while pending:
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(pending.pop()) as found:
            for entry in found:
                with suppress(FileNotFoundError):  # its process has just removed it
                    yield entry.path, entry.stat(follow_symlinks=False)
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)


def stored_bytes(folder: str) -> int:
    return sum(found.st_blocks * 512 + ENTRY_BYTES for _, found in entries(folder))


def remove(path: str) -> None:
    """Remove the file or folder, if there is one."""
    if os.path.islink(path) or not os.path.isdir(path):
        with suppress(FileNotFoundError):
            os.unlink(path)
        return
    os.chmod(path, 0o700)
    # Each folder is moved up before it is emptied, so that no path grows long.
    names = (os.path.join(path, f"{os.urandom(8).hex()}-{number}") for number in itertools.count())
    pending = [path]
    while pending:
        folder = pending.pop()
        for entry in list(os.scandir(folder)):
            if entry.is_dir(follow_symlinks=False):
                os.chmod(entry.path, 0o700)
                pending.append(next(names))
                os.rename(entry.path, pending[-1])
            else:
                os.unlink(entry.path)
        if folder != path:
            os.rmdir(folder)
    os.rmdir(path)
