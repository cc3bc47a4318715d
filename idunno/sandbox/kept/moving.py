"""Opens and moves entries of folders that an app has written. No link is followed, and folders are
given by their descriptors. A move is synced when its function returns. All raise OSError."""

from __future__ import annotations

import errno
import os
import shutil
import stat
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Final

from idunno.sandbox.kept.names import joined, parents_of
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import UNFINISHED

FILE, FOLDER, LINK, SPECIAL = range(4)
"""Sockets, pipes and whiteouts are special."""
_ASIDE: Final = f"{UNFINISHED}-aside"
_FOLDER: Final = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW
NOT_THERE: Final = (FileNotFoundError, NotADirectoryError)


class _Opened:
    """The context of a descriptor. A generator would cost more than the system calls."""

    __slots__ = ("_descriptor", "_is_own")

    def __init__(self, descriptor: int, *, is_own: bool = True) -> None:
        self._descriptor, self._is_own = descriptor, is_own

    def __enter__(self) -> int:
        return self._descriptor

    def __exit__(self, *error: object) -> None:
        if self._is_own:
            os.close(self._descriptor)


def opened(top: int, path: str, *, like: int | None = None, creates: bool = False) -> AbstractContextManager[int]:
    """The folder at this path below `top`. `creates` it if it is missing, with the owners and modes
    that the same path has below `like`."""
    context, done = _Opened(top, is_own=False), ""
    for name in filter(None, path.split("/")):
        with context as parent:
            done = f"{done}/{name}"
            if creates and status_of(parent, name) is None:
                _make(parent, name, None if like is None else status_of(like, done))
            context = _Opened(_open_folder(parent, name))
    return context


def _open_folder(parent: int, name: str) -> int:
    if name == "..":
        raise OSError(errno.EINVAL, "a path leads out of its folder")
    folder = os.open(name, _FOLDER, dir_fd=parent)
    try:
        if (status := os.fstat(folder)).st_mode & stat.S_IRWXU != stat.S_IRWXU:
            trees.allow(trees.Found(name, status, folder), os.R_OK | os.W_OK | os.X_OK)
    except OSError:
        os.close(folder)
        raise
    return folder


@contextmanager
def opened_path(path: str | Path) -> Iterator[int]:
    """A folder whose path the app cannot change."""
    with trees.closing(os.open(path, os.O_PATH | os.O_DIRECTORY)) as folder:
        yield folder


def handle(folder: int, name: str = "") -> str:
    """A path for functions that take no descriptor."""
    return f"/proc/self/fd/{folder}/{name}"


def entries_of(folder: int, inodes: list[int] | None = None) -> dict[str, int]:
    """The type of each of its entries, whose `inodes` it adds. This reads no status."""
    with _Opened(os.open(".", os.O_RDONLY, dir_fd=folder)) as listed, os.scandir(listed) as scanned:
        entries = list(scanned)
        if inodes is not None:
            inodes += map(os.DirEntry.inode, entries)
        return {entry.name: FILE if entry.is_file(follow_symlinks=False) else _type_of(entry) for entry in entries}


def _type_of(entry: os.DirEntry[str]) -> int:
    if entry.is_symlink():
        return LINK
    return FOLDER if entry.is_dir(follow_symlinks=False) else SPECIAL


def status_of(top: int, path: str) -> os.stat_result | None:
    """None: there is no such entry."""
    parent, _, name = path.rpartition("/")
    try:
        with opened(top, parent) as folder:
            return os.lstat(name or ".", dir_fd=folder)
    except NOT_THERE:
        return None


def remove(top: int, path: str) -> bool:
    """Remove a file, or a folder if it is empty. Returns whether it is gone."""
    parent, _, name = path.rpartition("/")
    try:
        with opened(top, parent) as folder:
            is_folder = stat.S_ISDIR(os.lstat(name, dir_fd=folder).st_mode)
            (os.rmdir if is_folder else os.unlink)(name, dir_fd=folder)
    except NOT_THERE:
        return True
    except OSError as error:
        if error.errno not in (errno.ENOTEMPTY, errno.EEXIST, errno.EBUSY):
            raise
        return False
    return True


def move_under(source: int, path: str, target: int, name: str, *, but: Collection[str] = ()) -> None:
    """Move the entry at `path` to `name`, as far as the target has nothing in its place. Folders
    are merged. `but`: paths that stay. `path` or `name` may be "", for the folder itself."""
    _Merge(but, replaces=False).run(source, path, target, name)


def move_over(source: int, path: str, target: int, name: str, *, but: Collection[str] = ()) -> None:
    """As `move_under`, but what the target has in the place of a file is lost."""
    _Merge(but, replaces=True).run(source, path, target, name)


def move_entries(source: int, names: Collection[str], target: int) -> None:
    """As `move_under`, for some entries of a folder. None of them stays: one that the target has
    already is left from an interrupted move."""
    present = {name: status for name in names if (status := status_of(source, name)) is not None}
    types = {name: FOLDER if _is_folder(status) else FILE for name, status in present.items()}
    _Merge((), replaces=False).move_entries(source, "", target, types)
    for name in names:
        remove(source, name)


def move_apart(source: int, moves: Iterable[tuple[str, str]], target: int, *, but: Collection[str] = ()) -> None:
    """As `move_under`, for each path with its new name, the innermost first. What stays of one does
    not move with its folder, and the folders that it leaves empty go."""
    staying = list(but)
    for path, name in moves:
        if (source, path) != (target, name):
            move_under(source, path, target, name, but=staying)
            for folder in (path, *parents_of(path)):
                if folder and folder not in staying and _is_folder(status_of(source, folder)):
                    remove(source, folder)
        if status_of(source, path) is not None:
            staying.append(path)


def copy_in(original: str, target: int, name: str) -> None:
    """Copy a file over the entry with this name, or make a folder like the original."""
    if _is_folder(status := os.lstat(original)):
        _make(target, name, status)
    else:
        _copy(original, target, name, more_modes=stat.S_IWUSR)


def _is_folder(status: os.stat_result | None) -> bool:
    return status is not None and stat.S_ISDIR(status.st_mode)


class _Merge:
    def __init__(self, staying: Collection[str], *, replaces: bool) -> None:
        self._staying, self._replaces = set(staying), replaces
        self._partly_staying = {parent for path in staying for parent in parents_of(path)}

    def run(self, source: int, path: str, target: int, name: str) -> None:
        if (status := status_of(source, path)) is None or path in self._staying:
            return
        is_folder = stat.S_ISDIR(status.st_mode)
        if path and name:
            (source_parent, _, old), (target_parent, _, new) = path.rpartition("/"), name.rpartition("/")
            with opened(source, source_parent) as one, opened(target, target_parent, creates=True) as other:
                self._move(one, old, path, other, new, is_folder=is_folder)
                _sync(other, one)
        elif is_folder and (path or entries_of(source)):
            with opened(source, path) as one, opened(target, name, creates=True) as other:
                self.move_entries(one, path, other, entries_of(one))

    def move_entries(self, source: int, path: str, target: int, entries: Mapping[str, int]) -> None:
        for name, its_type in entries.items():
            if (inner := joined(path, name)) not in self._staying and not self._is_leftover(name):
                self._move(source, name, inner, target, name, is_folder=its_type == FOLDER)
        _sync(target, source)

    def _is_leftover(self, name: str) -> bool:
        """Of an interrupted move into a volume. The next move between disks uses its name."""
        return self._replaces and name.startswith(UNFINISHED)

    def _move(self, source: int, old: str, path: str, target: int, new: str, *, is_folder: bool) -> None:
        there, may_rename = status_of(target, new), path not in self._partly_staying
        if there is not None and not (is_folder and stat.S_ISDIR(there.st_mode)):
            if not self._replaces:
                return
            _delete(target, new)
            there = None
        if there is None and (may_rename or not is_folder):
            _rename(source, old, target, new)
        elif self._replaces and may_rename:
            _take_place(source, old, target, new)
        else:
            if there is None:
                _make(target, new, status_of(source, old))
            with opened(source, old) as one, opened(target, new) as other:
                self.move_entries(one, path, other, entries_of(one))
            if may_rename:  # a declared file needs its folder before it exists
                remove(source, old)


def _take_place(source: int, old: str, target: int, new: str) -> None:
    """The target's folder is the smaller one: a few shipped images against all uploads."""
    _delete(target, _ASIDE)
    _rename(target, new, target, _ASIDE)
    _rename(source, old, target, new)
    move_under(target, _ASIDE, target, new)
    _delete(target, _ASIDE)


def _rename(source: int, old: str, target: int, new: str) -> None:
    try:
        os.rename(old, new, src_dir_fd=source, dst_dir_fd=target)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        _copy(handle(source, old), target, new)
        _delete(source, old)


def _copy(original: str, target: int, new: str, more_modes: int = 0) -> None:
    """The new name appears only once all of it is on the disk."""
    _delete(target, UNFINISHED)
    for found in trees.walk(original):
        status, copy = found.status, joined(handle(target, UNFINISHED), found.path)
        if stat.S_ISDIR(status.st_mode):
            os.mkdir(copy, stat.S_IMODE(status.st_mode))
        elif stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink("", dir_fd=found.descriptor), copy)
        elif stat.S_ISREG(status.st_mode):
            mode = status.st_mode & 0o777 | more_modes
            with trees.closing(os.open(copy, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)) as file:
                trees.copy_content(found, file)
                os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))
        else:
            continue
        _give_like(copy, status)
    trees.sync_tree(Path(handle(target, UNFINISHED)))
    os.rename(UNFINISHED, new, src_dir_fd=target, dst_dir_fd=target)
    _sync(target)


def _sync(*folders: int) -> None:
    for folder in folders:
        trees.sync(handle(folder))


def _make(folder: int, name: str, like: os.stat_result | None) -> None:
    os.mkdir(name, 0o755, dir_fd=folder)
    if like is not None and stat.S_ISDIR(like.st_mode):
        _give_like(handle(folder, name), like)
    _sync(folder)


def _give_like(path: str, like: os.stat_result) -> None:
    """Only a container's files have another owner. The sandbox refuses both calls."""
    if like.st_uid != os.geteuid():
        os.lchown(path, like.st_uid, like.st_gid)
        if not stat.S_ISLNK(like.st_mode):
            os.chmod(path, stat.S_IMODE(like.st_mode))


def _delete(folder: int, name: str) -> None:
    with suppress(FileNotFoundError):
        if stat.S_ISDIR(os.lstat(name, dir_fd=folder).st_mode):
            shutil.rmtree(name, dir_fd=folder)
        else:
            os.unlink(name, dir_fd=folder)
