"""Opens and lists the directories of a `file://` location.

A path is opened one segment at a time, from `/`, and everything else is relative to that
descriptor. So no symbolic link is followed, even one that appears meanwhile. A node's directory is
known by its keys, so also that of another node or cluster, or one behind a bind mount.
"""

from __future__ import annotations

import ctypes
import errno
import os
import stat
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Final

from idunno.base.descriptors import closing_descriptor
from idunno.base.errors import InvalidArgument, PermissionDenied, Unavailable
from idunno.base.tasks import stop_if_cancelled
from idunno.features.locations.main.copying import os_error
from idunno.formats.members import is_listed
from idunno.jobs.store import SPECIAL, Entry, check_count
from idunno.jobs.urls import FILE, contains

NODE_KEYS: Final = ("cluster.key", "node.key")
DEPTH_MAX: Final = 100
_DIRECTORY: Final = os.O_DIRECTORY | os.O_NOFOLLOW
_STATX: Final = getattr(ctypes.CDLL(None), "statx", None)
_STATX_BYTES: Final = 256
_FORCE_SYNC_NO_FOLLOW: Final = 0x2000 | 0x100
_SIZE_AND_MTIME: Final = 0x200 | 0x40


@contextmanager
def directory_at(root: str, folder: str, *, create: bool = False) -> Iterator[int | None]:
    """None: there is no such folder in the location. Raises Unavailable if `root` is not there."""
    assert contains(root, folder)
    url, directory = f"{FILE}/", os.open("/", os.O_PATH)
    try:
        for segment in folder.removeprefix(url).split("/")[:-1]:
            assert segment not in ("", ".", "..")
            url += f"{segment}/"
            is_inside = len(url) > len(root)
            child = _enter(directory, segment, url)
            if child is None and is_inside and create:
                with suppress(FileExistsError):  # another task was faster
                    os.mkdir(segment, dir_fd=directory)
                sync(directory)
                child = os.open(segment, os.O_PATH | _DIRECTORY, dir_fd=directory)
            if child is None:
                if not is_inside:
                    raise Unavailable(f"{root} is not a folder on this node: create or mount it")
                yield None
                return
            os.close(directory)
            directory = child
            if _is_node(directory):
                raise PermissionDenied(f"{url} is a node's directory: keep datasets outside it")
        yield directory
    finally:
        os.close(directory)


def _enter(directory: int, name: str, url: str) -> int | None:
    try:
        return os.open(name, os.O_PATH | _DIRECTORY, dir_fd=directory)
    except FileNotFoundError:
        return None
    except NotADirectoryError:
        if stat.S_ISLNK(os.lstat(name, dir_fd=directory).st_mode):
            raise PermissionDenied(
                f"{url[:-1]} is a symbolic link, which is never followed: use the real path"
            ) from None
        return None


def _is_node(directory: int) -> bool:
    return all(entry_at(directory, name) is not None for name in NODE_KEYS)


def _readable(directory: int) -> AbstractContextManager[int]:
    return closing_descriptor(os.open(".", _DIRECTORY, dir_fd=directory))


def sync(directory: int) -> None:
    with _readable(directory) as descriptor:
        try:
            os.fsync(descriptor)
        except OSError as error:
            if error.errno != errno.EINVAL:  # some network file systems cannot, and need not
                raise


def is_empty(directory: int) -> bool:
    with _readable(directory) as descriptor, os.scandir(descriptor) as children:
        return next(children, None) is None


def entry_of(name: str, status: os.stat_result) -> Entry:
    if not stat.S_ISREG(status.st_mode):
        return Entry(name, 0, SPECIAL)
    return Entry(name, status.st_size, f"{status.st_size}-{status.st_mtime_ns}")


def entry_at(directory: int, name: str, *, refresh: bool = False) -> Entry | None:
    """The entry of the last segment of `name`. None: there is nothing, or a folder. Without
    `refresh`, NFS may report the size and time of a minute ago."""
    if refresh and _STATX is not None:  # it fills the kernel's cache, and lstat reports any error
        result = ctypes.create_string_buffer(_STATX_BYTES)
        _STATX(directory, os.fsencode(os.path.basename(name)), _FORCE_SYNC_NO_FOLLOW, _SIZE_AND_MTIME, result)
    try:
        status = os.lstat(os.path.basename(name), dir_fd=directory)
    except FileNotFoundError:
        return None
    return None if stat.S_ISDIR(status.st_mode) else entry_of(name, status)


def walk(root: str, folder: str, *, skips_denied: bool = False) -> Generator[Entry]:
    """The files below `folder`, sorted by name. Hidden folders are not entered."""

    def below(directory: int, prefix: str) -> Iterator[Entry]:
        if prefix.count("/") > DEPTH_MAX:
            raise InvalidArgument(f"{folder} has more than {DEPTH_MAX} levels of folders: name one of them")
        may_be_remote = os.major(os.fstat(directory).st_dev) == 0  # it is on no block device
        for name in filter(is_listed, _names(directory, folder)):
            stop_if_cancelled()
            path = prefix + name
            if (shown := os.fsencode(path).decode(errors="backslashreplace")) != path:
                yield Entry(shown.removesuffix("/"), 0, SPECIAL)  # no URL can name it
            elif name.endswith("/"):
                yield from in_child(directory, name[:-1], path)
            elif (entry := entry_at(directory, path, refresh=may_be_remote)) is not None:
                yield entry

    def in_child(directory: int, name: str, path: str) -> Iterator[Entry]:
        try:
            if (child := _enter(directory, name, folder + path)) is not None:
                with closing_descriptor(child):
                    yield from [Entry(path[:-1], 0, SPECIAL)] if _is_node(child) else below(child, path)
        except PermissionError as error:
            if not skips_denied:
                raise os_error(error, folder + path) from None

    with directory_at(root, folder) as top:
        if top is not None:
            yield from below(top, "")


def _names(directory: int, folder: str) -> list[str]:
    """Folders have their slash, so that whole paths come out in order."""
    names = []
    with _readable(directory) as descriptor, os.scandir(descriptor) as children:
        for child in children:
            names.append(f"{child.name}/" if child.is_dir(follow_symlinks=False) else child.name)
            check_count(folder, len(names))
    return sorted(names)
