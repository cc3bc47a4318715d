"""Repeats a holder's changes in a secondary's FILES.

Rule 1: the records are untrusted. Each name is resolved one part at a time from the top folder, and
        no link is followed. Only this thread changes the folder, so a check stays true.
Rule 2: all files keep their true modes. Where those stop a node without root, they are lifted for
        one record.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from idunno.base.errors import Corrupt
from idunno.formats.volume_copies import ENTRY_BYTES, NO_ID
from idunno.sandbox.secondary import records
from idunno.sandbox.secondary.disk import Disk
from idunno.sandbox.secondary.records import STATUS_BYTES, Status, unpacked_status
from idunno.sandbox.volumes.layout import FILES
from idunno.sandbox.volumes.owners import set_owner
from idunno.sandbox.volumes.trees import closing

DESCRIPTORS_MAX: Final = 200
"""For files, and as many for folders. Both fit below the usual limit of 1,024."""
LARGE_BYTES: Final = 32 * 1024**2
"""A larger file takes too long to delete."""
_PLACE_FLAGS: Final = os.O_PATH | os.O_NOFOLLOW
_NO_PARTS: Final = frozenset([b"", b".", b".."])


class _Descriptors(dict[bytes, int]):
    """Open files by name, oldest first."""

    def add(self, name: bytes, descriptor: int) -> int:
        self[name] = descriptor
        return descriptor

    def forget(self, name: bytes) -> None:
        if (descriptor := self.pop(name, None)) is not None:
            os.close(descriptor)

    def shrink(self, count: int) -> None:
        while len(self) > count:
            self.forget(next(iter(self)))


class Applier:
    """`root_id`: as in `owners.in_container`."""

    def __init__(self, disk: Disk, root_id: int | None) -> None:
        self._disk, self._root_id = disk, root_id
        self._top = os.open(FILES, _PLACE_FLAGS | os.O_DIRECTORY, dir_fd=disk.folder)
        self._files, self._folders = _Descriptors(), _Descriptors()
        self._operations: dict[int, Callable[[bytes, int, memoryview], None]] = {
            records.FOLDER: self._create_folder,
            records.FILE: self._create_file,
            records.SYMLINK: self._create_symlink,
            records.HARD_LINK: self._create_hard_link,
            records.WRITE: self._write,
            records.RESIZE: self._resize,
            records.STATUS: self._change_status,
            records.REMOVE: self._remove,
            records.RENAME: self._rename,
        }

    def apply(self, batch: memoryview) -> None:
        """Raises Corrupt and OSError. The folder is not whole after either."""
        for operation, name, number, data in records.parsed(batch):
            if (change := self._operations.get(operation)) is None:
                raise Corrupt("a record has an unknown operation")
            self._disk.claim(ENTRY_BYTES + len(data))
            try:
                change(name, number, data)
            except PermissionError:
                with self._permitted(operation, name, data):
                    change(name, number, data)
            if len(self._files) > DESCRIPTORS_MAX or len(self._folders) > DESCRIPTORS_MAX:
                self._shrink_caches(DESCRIPTORS_MAX)

    def close(self) -> None:
        self._shrink_caches(0)
        os.close(self._top)

    def _create_folder(self, name: bytes, _: int, data: memoryview) -> None:
        status, (folder, last) = unpacked_status(data), self._place_or_top(name)
        present = _status_of(folder, last)
        if present is None or not stat.S_ISDIR(present.st_mode):
            self._clear(name)
            os.mkdir(last, 0o700, dir_fd=folder)
        self._set_status(folder, last, status, stat.S_IFDIR)

    def _create_file(self, name: bytes, _: int, data: memoryview) -> None:
        status, (folder, last) = unpacked_status(data), self._clear(name)
        self._files.add(name, os.open(last, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder))
        self._set_status(folder, last, status, stat.S_IFREG)

    def _create_symlink(self, name: bytes, _: int, data: memoryview) -> None:
        status, target = unpacked_status(data[:STATUS_BYTES]), bytes(data[STATUS_BYTES:])
        if b"\0" in target:
            raise Corrupt("the target of a link is invalid")
        folder, last = self._clear(name)
        os.symlink(target, last, dir_fd=folder)
        self._set_status(folder, last, status, stat.S_IFLNK)

    def _create_hard_link(self, name: bytes, _: int, data: memoryview) -> None:
        if name != data:
            (old_folder, old_last), (folder, last) = self._place(bytes(data)), self._make_way(name, bytes(data))
            os.link(old_last, last, src_dir_fd=old_folder, dst_dir_fd=folder, follow_symlinks=False)

    def _write(self, name: bytes, offset: int, data: memoryview) -> None:
        file = self._files.get(name) or self._open(name)
        while (count := os.pwrite(file, data, offset)) < len(data):
            data, offset = data[count:], offset + count

    def _resize(self, name: bytes, size: int, _: memoryview) -> None:
        os.ftruncate(self._files.get(name) or self._open(name), size)

    def _change_status(self, name: bytes, _: int, data: memoryview) -> None:
        folder, last = self._place_or_top(name)
        kind = stat.S_IFMT(os.lstat(last, dir_fd=folder).st_mode)
        self._set_status(folder, last, unpacked_status(data), kind)

    def _remove(self, name: bytes, _: int, __: memoryview) -> None:
        try:
            self._place(name)
        except FileNotFoundError, NotADirectoryError:
            return  # it went with its folder
        self._clear(name)

    def _rename(self, name: bytes, _: int, data: memoryview) -> None:
        if name == (old := bytes(data)):
            return
        old_folder, old_last = self._place(old)
        is_folder = stat.S_ISDIR(os.lstat(old_last, dir_fd=old_folder).st_mode)
        folder, last = self._make_way(name, old)
        os.rename(old_last, last, src_dir_fd=old_folder, dst_dir_fd=folder)
        if is_folder:
            self._forget_tree(old)
        elif old in self._files:
            self._files.add(name, self._files.pop(old))

    def _make_way(self, name: bytes, source: bytes) -> tuple[int, bytes]:
        if source.startswith(name + b"/"):
            raise Corrupt("a file is to replace its own folder")
        return self._clear(name)

    def _clear(self, name: bytes) -> tuple[int, bytes]:
        """Remove whatever has the name. Returns its place."""
        folder, last = place = self._place(name)
        if (present := _status_of(folder, last)) is None:
            return place
        self._files.forget(name)
        if stat.S_ISDIR(present.st_mode):
            self._forget_tree(name)
            os.chmod(last, stat.S_IRWXU, dir_fd=folder)  # a move changes its `..`
            self._disk.discard(folder, last)
        elif present.st_blocks * 512 > LARGE_BYTES:
            self._disk.discard(folder, last)
        else:
            os.unlink(last, dir_fd=folder)
        return place

    def _set_status(self, folder: int, last: bytes, status: Status, kind: int) -> None:
        mode = status.mode & ~stat.S_ISUID
        if self._root_id is not None and status.user != NO_ID:
            set_owner(last, status.user, status.group, self._root_id, folder)
        else:
            if self._root_id is not None:
                os.chown(last, os.geteuid(), os.getegid(), dir_fd=folder, follow_symlinks=False)
            if kind != stat.S_IFDIR:
                mode &= ~stat.S_ISGID  # the group is the node's
        if kind != stat.S_IFLNK:
            os.chmod(last, mode, dir_fd=folder)
        os.utime(last, ns=(status.modified_ns, status.modified_ns), dir_fd=folder, follow_symlinks=False)

    def _open(self, name: bytes) -> int:
        folder, last = self._place(name)
        return self._files.add(name, os.open(last, os.O_WRONLY | os.O_NOFOLLOW, dir_fd=folder))

    def _place_or_top(self, name: bytes) -> tuple[int, bytes]:
        return self._place(name) if name else (self._disk.folder, FILES.encode())

    def _place(self, name: bytes) -> tuple[int, bytes]:
        """The descriptor of its folder, which is valid for this record, and its last part."""
        *parts, last = _parts(name)
        if not parts:
            return self._top, last
        parent = name[: -len(last) - 1]
        return self._folders.get(parent) or self._folders.add(parent, self._open_folder(parts)), last

    def _open_folder(self, parts: list[bytes]) -> int:
        folder = os.dup(self._top)
        for part in parts:
            with closing(folder) as parent:
                folder = os.open(part, _PLACE_FLAGS | os.O_DIRECTORY, dir_fd=parent)
        return folder

    def _forget_tree(self, top: bytes) -> None:
        self._folders.forget(top)
        prefix = top + b"/"
        for cache in (self._files, self._folders):
            for name in [name for name in cache if name.startswith(prefix)]:
                cache.forget(name)

    def _shrink_caches(self, count: int) -> None:
        self._files.shrink(count)
        self._folders.shrink(count)

    @contextmanager
    def _permitted(self, operation: int, name: bytes, data: memoryview) -> Iterator[None]:
        """Give the owner all rights over what a record touches, and take them back afterwards."""
        opens_file = operation in (records.WRITE, records.RESIZE)
        with ExitStack() as undoing:
            self._permit(_parts(name) if opens_file else _parts(name)[:-1], undoing)
            if operation in (records.HARD_LINK, records.RENAME):
                self._permit(_parts(bytes(data)), undoing)
            yield

    def _permit(self, parts: list[bytes], undoing: ExitStack) -> None:
        place = undoing.enter_context(closing(os.dup(self._top)))
        for part in [*parts, None]:
            mode = os.fstat(place).st_mode
            if mode & stat.S_IRWXU != stat.S_IRWXU:  # never so for a link
                os.chmod(f"/proc/self/fd/{place}", mode | stat.S_IRWXU)
                undoing.callback(os.chmod, f"/proc/self/fd/{place}", mode)
            if part is None or not stat.S_ISDIR(mode) or _status_of(place, part) is None:
                return
            place = undoing.enter_context(closing(os.open(part, _PLACE_FLAGS, dir_fd=place)))


def _parts(name: bytes) -> list[bytes]:
    parts = name.split(b"/")
    if b"\0" in name or len(name) > records.NAME_BYTES_MAX or not _NO_PARTS.isdisjoint(parts):
        raise Corrupt("a name is invalid")
    return parts


def _status_of(folder: int, last: bytes) -> os.stat_result | None:
    try:
        return os.lstat(last, dir_fd=folder)
    except FileNotFoundError:
        return None
