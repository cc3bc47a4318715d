"""The requests for a file's status and its extended attributes."""

from __future__ import annotations

import errno
import os
from typing import Final, NamedTuple

from idunno.sandbox.fuse import protocol, system_calls
from idunno.sandbox.fuse.backing import Backing, path_to
from idunno.sandbox.fuse.channel import Channel, refusal
from idunno.sandbox.fuse.contents import Contents, drop_setuid
from idunno.sandbox.fuse.nodes import Node
from idunno.sandbox.fuse.observer import Observer
from idunno.sandbox.fuse.protocol import SET_ATIME, SET_GROUP, SET_MODE, SET_MTIME, SET_SIZE, SET_USER, XATTR_IN

_PASSED: Final = ("user.", "trusted.")
"""The kernel checks who may use these. ACLs and capabilities would get our rights instead."""
_ANY: Final = SET_MODE | SET_USER | SET_GROUP | SET_MTIME | SET_SIZE | SET_ATIME


class Change(NamedTuple):
    what: int
    handle: int
    size: int
    accessed_s: int
    modified_s: int
    accessed_ns: int
    modified_ns: int
    mode: int
    user: int
    group: int


class Attributes:
    """Each public method handles the request of its name."""

    def __init__(self, channel: Channel, backing: Backing, contents: Contents, observer: Observer) -> None:
        self._channel = channel
        self._backing = backing
        self._contents = contents
        self._observer = observer

    def getattr(self, node: Node) -> bytes:
        return protocol.attributes(self._backing.status(node), self._backing.timeout_s)

    def setattr(self, node: Node) -> bytes:
        change = Change(*self._channel.fields(protocol.SETATTR_IN))
        with self._backing.reach(node) as descriptor:
            before = os.fstat(descriptor)
            self._backing.on_change(node)
            try:
                if change.what & SET_SIZE:
                    self._contents.resize(node, change.size, change.handle)
                _set_status(descriptor, change)
            finally:  # a part of it may have been done
                after = os.fstat(descriptor)
                self._contents.note_mode(node, after.st_mode)
                # SQLite sets the same owner again for each journal, if it runs as root.
                if change.what & SET_MTIME or _rights(before) != _rights(after):
                    self._observer.on_status(node)
        return protocol.attributes(after, self._backing.timeout_s)

    def statfs(self, node: Node) -> bytes:
        return protocol.disk_usage(self._backing.disk(node))

    def getxattr(self, node: Node) -> bytes:
        (name,) = self._channel.names(XATTR_IN)
        if not name.startswith(_PASSED) or node in self._backing.virtual:
            raise refusal(errno.ENODATA)
        with self._backing.reach(node) as descriptor:
            return self._fitted(os.getxattr(path_to(descriptor), name))

    def listxattr(self, node: Node) -> bytes:
        if node in self._backing.virtual:
            return self._fitted(b"")
        with self._backing.reach(node) as descriptor:
            names = os.listxattr(path_to(descriptor))
        return self._fitted(b"".join(os.fsencode(name) + b"\0" for name in names if name.startswith("user.")))

    def setxattr(self, node: Node) -> bytes:
        _, flags = self._channel.fields(XATTR_IN)
        name, _, value = bytes(self._channel.data(XATTR_IN)).partition(b"\0")
        with self._backing.reach(node) as descriptor:
            os.setxattr(path_to(descriptor), _checked(os.fsdecode(name)), value, flags)
        self._backing.on_change(node)
        return b""

    def removexattr(self, node: Node) -> bytes:
        with self._backing.reach(node) as descriptor:
            os.removexattr(path_to(descriptor), _checked(*self._channel.names()))
        self._backing.on_change(node)
        return b""

    def _fitted(self, value: bytes) -> bytes:
        """A caller without a buffer asks for the size."""
        bytes_max, _ = self._channel.fields(XATTR_IN)
        if 0 < bytes_max < len(value):
            raise refusal(errno.ERANGE)
        return value if bytes_max else protocol.COUNT.pack(len(value))


def _set_status(descriptor: int, change: Change) -> None:
    path, what = path_to(descriptor), change.what
    if what & (SET_USER | SET_GROUP):
        os.chown(path, change.user if what & SET_USER else -1, change.group if what & SET_GROUP else -1)
    # An empty change comes before a write that must drop the bits, and for chown(-1, -1).
    if what & protocol.SET_DROPS_SETUID or not what & _ANY:
        drop_setuid(descriptor)
    if what & SET_MODE:
        os.chmod(path, change.mode & 0o7777)
    if what & (SET_ATIME | SET_MTIME):
        accessed = _time(what & SET_ATIME, what & protocol.ATIME_NOW, change.accessed_s, change.accessed_ns)
        modified = _time(what & SET_MTIME, what & protocol.MTIME_NOW, change.modified_s, change.modified_ns)
        system_calls.set_times(path, accessed, modified)


def _time(is_set: int, is_now: int, seconds: int, nanoseconds: int) -> tuple[int, int]:
    if not is_set:
        return system_calls.UNCHANGED
    return system_calls.NOW if is_now else (seconds, nanoseconds)


def _rights(status: os.stat_result) -> tuple[int, int, int]:
    return status.st_mode, status.st_uid, status.st_gid


def _checked(name: str) -> str:
    if not name.startswith(_PASSED):
        raise refusal(errno.EOPNOTSUPP)
    return name
