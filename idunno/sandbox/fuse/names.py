"""The requests that find, list, create, remove and rename names."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Iterable
from typing import Final

from idunno.sandbox.fuse import protocol, system_calls
from idunno.sandbox.fuse.backing import Backing, path_to
from idunno.sandbox.fuse.channel import Channel, refusal
from idunno.sandbox.fuse.nodes import Node, key_of
from idunno.sandbox.fuse.observer import Observer

_FOLDER_TYPE: Final = stat.S_IFDIR >> 12
"""The d_type of a folder."""


class Names:
    """Each public method but `created` handles the request of its name."""

    def __init__(self, channel: Channel, backing: Backing, observer: Observer) -> None:
        self._channel = channel
        self._backing = backing
        self._nodes = backing.nodes
        self._observer = observer

    def lookup(self, folder: Node) -> bytes:
        (name,) = self._channel.names()
        if folder in self._backing.virtual:
            if node := self._backing.virtual[folder].get(name):
                return self._entry(node, self._backing.status(node))
            return protocol.missing_entry(self._backing.timeout_s)
        if name in (".", ".."):  # only an NFS server would ask
            raise refusal(errno.ESTALE)
        try:
            status = os.lstat(name, dir_fd=self._backing.folder(folder))
        except FileNotFoundError:
            return protocol.missing_entry(self._backing.timeout_s)
        node = self._backing.node_for(folder, name, status)
        if node.kind == stat.S_IFDIR and node.folder not in (None, folder) and folder.is_within(node):
            raise refusal(errno.ELOOP)
        self._nodes.add_name(node, folder, name, is_only=node.kind == stat.S_IFDIR or status.st_nlink == 1)
        if node.kind == stat.S_IFLNK and not self._backing.timeout_s:
            self._nodes.retire(node)  # the kernel keeps its target, and the node may still replace it
        return self._entry(node, status)

    def readlink(self, node: Node) -> bytes:
        with self._backing.reach(node) as descriptor:
            return os.readlink(b"", dir_fd=descriptor)

    def opendir(self, _: Node) -> bytes:
        """A listing needs no handle. After ENOSYS the kernel stops asking, and caches listings."""
        if self._backing.timeout_s:
            raise refusal(errno.ENOSYS)
        return protocol.OPEN_OUT.pack(0, 0)

    def readdir(self, folder: Node) -> bytes:
        """The offsets are those of the disk, so they stay valid while the folder changes."""
        _, offset, size, *_ = self._channel.fields(protocol.TRANSFER_IN)
        if folder in self._backing.virtual:
            inside = {".": folder, "..": folder.folder or folder} | self._backing.virtual[folder]
            found = [(os.fsencode(name), inside[name].inode, _FOLDER_TYPE, at) for at, name in enumerate(inside, 1)]
            return _listing(found[offset:], size)
        descriptor = self._backing.open(folder, os.O_RDONLY)
        try:
            return _listing(system_calls.list_from(descriptor, offset, size), size)
        finally:
            os.close(descriptor)

    def mkdir(self, folder: Node) -> bytes:
        (mode,), (name,) = self._channel.fields(protocol.MKDIR_IN), self._channel.names(protocol.MKDIR_IN)
        os.mkdir(name, mode, dir_fd=self._backing.folder(folder))
        return self.created(folder, name, mode)[1]

    def mknod(self, folder: Node) -> bytes:
        (mode, device), (name,) = self._channel.fields(protocol.MKNOD_IN), self._channel.names(protocol.MKNOD_IN)
        if stat.S_ISBLK(mode) or (stat.S_ISCHR(mode) and device):  # the device 0 is a whiteout of overlayfs
            raise refusal(errno.EPERM)
        os.mknod(name, mode & ~(stat.S_ISUID | stat.S_ISGID), dir_fd=self._backing.folder(folder))
        return self.created(folder, name, mode)[1]

    def symlink(self, folder: Node) -> bytes:
        name, target = self._channel.names()
        os.symlink(target, name, dir_fd=self._backing.folder(folder))
        return self.created(folder, name, 0o777)[1]

    def link(self, folder: Node) -> bytes:
        (node_id,), (name,) = self._channel.fields(protocol.NUMBER), self._channel.names(protocol.NUMBER)
        node = self._nodes.by_id[node_id]
        with self._backing.reach(node) as descriptor:
            os.link(path_to(descriptor), name, dst_dir_fd=self._backing.folder(folder), follow_symlinks=True)
            status = os.fstat(descriptor)
        old = node.path
        # An overlay expects the same node in this reply. Its next look-up gets a twin.
        awaits_twin = node.kind != stat.S_IFCHR and self._backing.is_overlaid(folder)
        if not awaits_twin:
            self._nodes.add_name(node, folder, name)
        self._backing.on_change(node)
        folder.synced = None
        self._observer.on_link(old, folder.path_of(name))
        return self._entry(node, status, expires=awaits_twin)

    def unlink(self, folder: Node) -> bytes:
        return self._remove(folder, os.unlink)

    def rmdir(self, folder: Node) -> bytes:
        return self._remove(folder, os.rmdir)

    def rename(self, folder: Node) -> bytes:
        (new_id,), (old, new) = self._channel.fields(protocol.NUMBER), self._channel.names(protocol.NUMBER)
        return self._rename(folder, old, self._nodes.by_id[new_id], new, 0)

    def rename2(self, folder: Node) -> bytes:
        new_id, flags = self._channel.fields(protocol.RENAME2_IN)
        old, new = self._channel.names(protocol.RENAME2_IN)
        return self._rename(folder, old, self._nodes.by_id[new_id], new, flags)

    def created(self, folder: Node, name: str, mode: int) -> tuple[Node, bytes]:
        """Give a new file its owner and mode, and report it. Returns its node and its entry."""
        above = self._backing.folder(folder)
        status = os.lstat(name, dir_fd=above)
        user, group, _ = self._channel.caller()
        mode = stat.S_IMODE(mode) | (status.st_mode & stat.S_ISGID if stat.S_ISDIR(status.st_mode) else 0)
        if (status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)) != (user, group, mode):
            try:
                status = _hand_over(above, name, user, group, mode)
            except OSError:  # the caller's quota may be full
                (os.rmdir if stat.S_ISDIR(status.st_mode) else os.unlink)(name, dir_fd=above)
                raise
        node = self._nodes.add(key_of(status), stat.S_IFMT(status.st_mode))
        self._nodes.add_name(node, folder, name)
        folder.synced = None
        self._observer.on_create(folder.path_of(name))
        return node, self._entry(node, status)

    def _entry(self, node: Node, status: os.stat_result, *, expires: bool = False) -> bytes:
        node.holds += 1
        return protocol.entry(node.id, status, 0 if expires else self._backing.timeout_s)

    def _remove(self, folder: Node, remove: Callable[..., None]) -> bytes:
        (name,) = self._channel.names()
        with self._backing.removing(self._backing.known(folder, name), folder, name):
            remove(name, dir_fd=self._backing.folder(folder))
        folder.synced = None
        self._observer.on_remove(folder.path_of(name))
        return b""

    def _rename(self, old_folder: Node, old: str, new_folder: Node, new: str, flags: int) -> bytes:
        moved, replaced = self._backing.known(old_folder, old), self._backing.known(new_folder, new)
        is_exchange = flags & protocol.EXCHANGE
        with self._backing.removing(None if is_exchange else replaced, new_folder, new):
            system_calls.rename(self._backing.folder(old_folder), old, self._backing.folder(new_folder), new, flags)
        if moved:
            self._move(moved, old_folder, old, new_folder, new)
        if replaced and is_exchange:
            self._move(replaced, new_folder, new, old_folder, old)
        old_folder.synced = new_folder.synced = None
        if not (moved and replaced and moved.key == replaced.key):  # between twins, the disk does nothing
            self._observer.on_rename(old_folder.path_of(old), new_folder.path_of(new))
        return b""

    def _move(self, node: Node, old_folder: Node, old: str, new_folder: Node, new: str) -> None:
        self._nodes.remove_name(node, old_folder, old)
        self._nodes.add_name(node, new_folder, new)
        self._backing.on_change(node)


def _hand_over(folder: int, name: str, user: int, group: int, mode: int) -> os.stat_result:
    """The file was made with our ids and our umask. `mode` already has the caller's."""
    descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)
    try:
        try:
            os.chown(path_to(descriptor), user, -1 if os.fstat(folder).st_mode & stat.S_ISGID else group)
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.EINVAL):
                raise
            mode &= ~(stat.S_ISUID | stat.S_ISGID)  # it stays ours
        if stat.S_IMODE((status := os.fstat(descriptor)).st_mode) == mode:
            return status
        os.chmod(path_to(descriptor), mode)
        return os.fstat(descriptor)
    finally:
        os.close(descriptor)


def _listing(found: Iterable[tuple[bytes, int, int, int]], bytes_max: int) -> bytes:
    listing = bytearray()
    for fields in found:
        record = protocol.listed(*fields)
        if len(listing) + len(record) > bytes_max:
            break
        listing += record
    return bytes(listing)
