"""Finds the real file of a node.

The app is untrusted, and we have more rights. So each step opens one name with O_PATH and
O_NOFOLLOW, and checks its inode. All else goes through that descriptor. A path in /proc/self/fd
leads to the file itself, even if that is a symbolic link.

An overlay keeps one name of each file, and checks that name even after its removal: all other hard
links would fail with ESTALE. So below an overlay each name has its own node, a *twin*. Twins share
no locks and no pages, and a change through one drops what the kernel has cached of the others.
"""

from __future__ import annotations

import errno
import os
import stat
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from idunno.sandbox.fuse.channel import refusal
from idunno.sandbox.fuse.nodes import Node, Nodes, key_of
from idunno.sandbox.fuse.notices import Notices

FOLDERS_MAX: Final = 128
"""How many of the last used folders stay open."""
_VIRTUAL_INODES: Final = 1 << 52
"""The first number of the folders that exist only in the mount."""


class Backing:
    def __init__(
        self, exports: Mapping[str, int], mount_points: Sequence[str], overlaid: Sequence[str], notices: Notices
    ) -> None:
        self.nodes = Nodes(self._on_forgotten)
        self.timeout_s = 0
        """How long the kernel may keep what it learns. 0: others still change the folders."""
        self.virtual: dict[Node, dict[str, Node]] = {}
        """The folders that lead to exports and mount points, with what is in them."""
        self.open_files: dict[Node, int] = {}
        self.with_stale_pages: set[Node] = set()
        """The next open of these must drop their cached pages."""
        self._notices = notices
        self._exports: dict[Node, int] = {}
        self._folders: OrderedDict[Node, int] = OrderedDict()
        self._nameless: dict[Node, int] = {}
        self._lay_out(exports, mount_points)
        self._overlaid = [node for node in self._exports if node.path in overlaid]

    def folder(self, node: Node) -> int:
        """A descriptor, which stays valid for the current request."""
        if (descriptor := self._folders.get(node)) is not None:
            self._folders.move_to_end(node)
            return descriptor
        closed = []
        while (descriptor := self._held(node)) is None:
            closed.append(node)
            node = self._above(node)
        if not closed:
            return descriptor
        descriptor = os.dup(descriptor)
        for node in reversed(closed):  # only the last stays open, or a deep one would close all others
            above = descriptor
            try:
                descriptor = _open_checked(node, above)
            finally:
                os.close(above)
        self._folders[node] = descriptor
        if len(self._folders) > FOLDERS_MAX:
            os.close(self._folders.popitem(last=False)[1])
        return descriptor

    @contextmanager
    def reach(self, node: Node) -> Iterator[int]:
        """A descriptor of any kind of file, which may be an O_PATH."""
        if (descriptor := self._held(node)) is not None:
            yield descriptor
        elif node.kind == stat.S_IFDIR:
            yield self.folder(node)
        else:
            descriptor = _open_checked(node, self.folder(self._above(node)))
            try:
                yield descriptor
            finally:
                os.close(descriptor)

    def open(self, node: Node, flags: int) -> int:
        """A new descriptor of a regular file or a folder. The kernel has checked the caller's
        rights, and ours may be fewer than we need: to run a file, say, we must read it."""
        if node.kind not in (stat.S_IFREG, stat.S_IFDIR):
            raise refusal(errno.ENXIO)
        with self.reach(node) as descriptor:
            return _open_as_owner(path_to(descriptor), flags, None, descriptor, stat.S_IRUSR | stat.S_IWUSR)

    def status(self, node: Node) -> os.stat_result:
        if (descriptor := self._held(node)) is not None:
            return os.fstat(descriptor)
        if node in self.virtual:
            return _virtual_status(node)
        with self.reach(node) as descriptor:
            return os.fstat(descriptor)

    def disk(self, node: Node) -> os.statvfs_result:
        with self.reach(next(iter(self._exports), node) if node in self.virtual else node) as descriptor:
            return os.fstatvfs(descriptor)

    def is_overlaid(self, folder: Node) -> bool:
        return any(map(folder.is_within, self._overlaid))

    def node_for(self, folder: Node, name: str, status: os.stat_result) -> Node:
        """That of a name, which may be new to us."""
        if (first := self.nodes.find(status)) is None:
            return self.nodes.add(key_of(status), stat.S_IFMT(status.st_mode))
        return self._named(first, folder, name) or self.nodes.add_twin(first)

    def known(self, folder: Node, name: str) -> Node | None:
        """The node that has this name now."""
        try:
            first = self.nodes.find(os.lstat(name, dir_fd=self.folder(folder)))
        except FileNotFoundError:
            return None
        return first and self._named(first, folder, name)

    def on_change(self, node: Node) -> None:
        """Call it for each change of a file, before the reply."""
        node.synced = None
        for twin in self.nodes.twins(node):
            if twin is not node:
                self.drop_cache(twin)

    def drop_cache(self, node: Node) -> None:
        """Those who have it open see the change a moment later, and all others at once."""
        node.synced = None
        self._notices.drop_status(node)
        self.with_stale_pages.add(node)
        if node in self.open_files:
            self._notices.drop_pages(node, 0, 0)

    @contextmanager
    def removing(self, node: Node | None, folder: Node, name: str) -> Iterator[None]:
        """Around a call that takes a name from a file. After the last known name, a descriptor
        keeps the file for callers that have already found it, and keeps its inode number taken."""
        if node is None:
            yield
            return
        descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=self.folder(folder))
        try:
            yield
        except OSError:
            os.close(descriptor)
            raise
        self.nodes.remove_name(node, folder, name)
        self.on_change(node)
        if node.folder is None:
            self._drop(node)
            self._nameless[node] = descriptor
        else:
            os.close(descriptor)

    def free_deleted(self) -> bool:
        """Give the space of deleted files back now: the kernel tells us a little later that it has
        forgotten them. Returns whether there were any."""
        deleted = [
            node
            for node, descriptor in self._nameless.items()
            if node.kind == stat.S_IFREG and node not in self.open_files and not os.fstat(descriptor).st_nlink
        ]
        for node in deleted:
            self.nodes.retire(node)
            self._drop(node)
        return bool(deleted)

    def count_descriptors(self) -> int:
        return len(self.open_files) + len(self._nameless) + FOLDERS_MAX

    def close_folders(self) -> None:
        while self._folders:
            os.close(self._folders.popitem()[1])

    def close(self) -> None:
        self.close_folders()
        while self._nameless:
            os.close(self._nameless.popitem()[1])

    def _held(self, node: Node) -> int | None:
        for descriptors in (self.open_files, self._folders, self._exports, self._nameless):
            if node in descriptors:
                return descriptors[node]
        return None

    def _named(self, first: Node, folder: Node, name: str) -> Node | None:
        """Which node of a file stands for this name. An overlay's whiteouts can share one."""
        for node in self.nodes.twins(first) or (first,):
            if node.folder is folder and node.name == name:
                return node
        return first if first.kind in (stat.S_IFDIR, stat.S_IFCHR) or not self.is_overlaid(folder) else None

    def _on_forgotten(self, node: Node) -> None:
        self.with_stale_pages.discard(node)
        self._drop(node)

    def _above(self, node: Node) -> Node:
        if node in self.virtual:
            raise refusal(errno.EROFS)
        if node.folder is None:
            raise refusal(errno.ESTALE)
        return node.folder

    def _drop(self, node: Node) -> None:
        for descriptors in (self._folders, self._nameless):
            if node in descriptors:
                os.close(descriptors.pop(node))

    def _lay_out(self, exports: Mapping[str, int], mount_points: Sequence[str]) -> None:
        def add(path: str) -> Node:
            if path in exports:
                node = self.nodes.add(key_of(os.fstat(exports[path])), stat.S_IFDIR)
                self._exports[node] = exports[path]
            else:
                node = self.nodes.add(_VIRTUAL_INODES + len(self.virtual), stat.S_IFDIR)
                self.virtual[node] = {}
            node.holds = 1  # it is never forgotten
            return node

        root = add("")
        for path in filter(None, (*exports, *mount_points)):
            folder = root
            for name in path.split("/"):
                if folder in self._exports or name in ("", ".", ".."):
                    raise ValueError(f"{path!r} is not a plain relative path outside of all exports")
                if name not in self.virtual[folder]:
                    self.virtual[folder][name] = add(folder.path_of(name))
                    self.nodes.add_name(self.virtual[folder][name], folder, name)
                folder = self.virtual[folder][name]


def path_to(descriptor: int) -> str:
    return f"/proc/self/fd/{descriptor}"


def _open_as_owner(path: str, flags: int, folder: int | None, guard: int, rights: int) -> int:
    """If the mode of `guard` forbids it, that gets the rights for a moment."""
    try:
        return os.open(path, flags, dir_fd=folder)
    except PermissionError:
        mode = stat.S_IMODE(os.fstat(guard).st_mode)
        os.chmod(path_to(guard), mode | rights)
        try:
            return os.open(path, flags, dir_fd=folder)
        finally:
            os.chmod(path_to(guard), mode)


def _open_checked(node: Node, folder: int) -> int:
    """After ESTALE, the kernel looks the caller's path up again. The caller may have come by
    another name, and so need not have the right to search this folder."""
    try:
        descriptor = _open_as_owner(node.name, os.O_PATH | os.O_NOFOLLOW, folder, folder, stat.S_IXUSR)
    except FileNotFoundError:
        raise refusal(errno.ESTALE) from None
    status = os.fstat(descriptor)
    if key_of(status) != node.key or stat.S_IFMT(status.st_mode) != node.kind:
        os.close(descriptor)
        raise refusal(errno.ESTALE)
    return descriptor


def _virtual_status(node: Node) -> os.stat_result:
    rest = dict.fromkeys(("st_atime_ns", "st_mtime_ns", "st_ctime_ns", "st_blocks", "st_rdev", "st_blksize"), 0)
    return os.stat_result((stat.S_IFDIR | 0o555, node.inode, 0, 1, os.geteuid(), os.getegid(), 0, 0, 0, 0), rest)
