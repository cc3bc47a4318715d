"""A FUSE file system that passes everything on to real folders, and tells an observer.

It is the only writer of those folders. So the kernel may keep names, attributes and pages for
ever, and keeps the locks to itself. The kernel also checks the callers' rights.
"""

from __future__ import annotations

import errno
import mmap
import selectors
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from idunno.base import open_files
from idunno.sandbox.fuse import protocol
from idunno.sandbox.fuse.attributes import Attributes
from idunno.sandbox.fuse.backing import Backing
from idunno.sandbox.fuse.channel import ENDED, Body, Channel, code_of, refusal, send
from idunno.sandbox.fuse.contents import Contents
from idunno.sandbox.fuse.forgetting import Forgetting
from idunno.sandbox.fuse.mounting import DATA_BYTES_MAX
from idunno.sandbox.fuse.names import Names
from idunno.sandbox.fuse.nodes import Node
from idunno.sandbox.fuse.notices import Notices
from idunno.sandbox.fuse.observer import Observer
from idunno.sandbox.fuse.syncs import Syncs

type Handler = Callable[[Node], Body | None]
"""Returns the reply; None: there is none, or it comes later. An OSError becomes the caller's."""

REQUESTS_PER_TURN: Final = 16
_BACKGROUND_MAX: Final = 64
"""How many reads ahead, writes of mapped pages and releases may be under way."""
_FEATURES: Final = (
    protocol.ASYNC_READ
    | protocol.ATOMIC_O_TRUNC
    | protocol.BIG_WRITES
    | protocol.PARALLEL_DIROPS
    | protocol.MAX_PAGES
    | protocol.CACHE_SYMLINKS
    | protocol.HANDLE_KILLPRIV_V2  # or the kernel would ask for `security.capability` before each write
)


class Filesystem:
    """It owns `device`. `exports`: borrowed descriptors of folders, by their paths in the mount.
    The folders that lead to them and to `mount_points` are read-only. `on_end` is called once it
    was unmounted, and has closed itself. Raises ValueError for a path inside an export.

    `overlaid`: the exports with an overlay's upper folder. That needs `has_xattrs`, with which the
    first write after each `stat` costs one more request."""

    def __init__(
        self,
        device: int,
        selector: selectors.BaseSelector,
        exports: Mapping[str, int],
        mount_points: Sequence[str],
        observer: Observer,
        on_end: Callable[[], None],
        *,
        has_xattrs: bool = True,
        overlaid: Sequence[str] = (),
    ) -> None:
        open_files.raise_limit()
        self._selector = selector
        self._on_end = on_end
        self._channel = channel = Channel(device)
        self._notices = notices = Notices(channel)
        self._backing = backing = Backing(exports, mount_points, overlaid, notices)
        names = Names(channel, backing, observer)
        self._contents = contents = Contents(channel, backing, names, notices, observer)
        attributes = Attributes(channel, backing, contents, observer)
        self._syncs = Syncs(channel, backing, observer)
        self._forgetting = Forgetting(channel, backing, notices)
        self._handlers: dict[int, Handler] = {
            protocol.INIT: self._init,
            protocol.LOOKUP: names.lookup,
            protocol.READLINK: names.readlink,
            protocol.OPENDIR: names.opendir,
            protocol.READDIR: names.readdir,
            protocol.RELEASEDIR: lambda _: b"",
            protocol.MKDIR: names.mkdir,
            protocol.MKNOD: names.mknod,
            protocol.SYMLINK: names.symlink,
            protocol.LINK: names.link,
            protocol.UNLINK: names.unlink,
            protocol.RMDIR: names.rmdir,
            protocol.RENAME: names.rename,
            protocol.RENAME2: names.rename2,
            protocol.CREATE: contents.create,
            protocol.OPEN: contents.open,
            protocol.RELEASE: contents.release,
            protocol.READ: contents.read,
            protocol.WRITE: contents.write,
            protocol.FALLOCATE: contents.fallocate,
            protocol.LSEEK: contents.lseek,
            protocol.GETATTR: attributes.getattr,
            protocol.SETATTR: attributes.setattr,
            protocol.STATFS: attributes.statfs,
            protocol.FSYNC: self._syncs.fsync,
            protocol.FSYNCDIR: self._syncs.fsync,
            protocol.INTERRUPT: self._syncs.interrupt,
            protocol.FORGET: self._forgetting.forget,
            protocol.BATCH_FORGET: self._forgetting.batch_forget,
        }
        if has_xattrs:
            self._handlers |= {
                protocol.GETXATTR: attributes.getxattr,
                protocol.LISTXATTR: attributes.listxattr,
                protocol.SETXATTR: attributes.setxattr,
                protocol.REMOVEXATTR: attributes.removexattr,
            }
        selector.register(device, selectors.EVENT_READ, self._serve)

    def begin_caching(self) -> None:
        """From now on, nothing else may change the exports."""
        self._backing.close_folders()
        self._backing.timeout_s = protocol.FOR_EVER_S

    def close(self) -> None:
        """All further calls on the mount fail. The observer hears of the files that were open."""
        if self._channel.is_closed:
            return
        self._selector.unregister(self._channel.device)
        self._channel.close()
        self._notices.close()
        self._syncs.close()
        self._contents.close()
        self._backing.close()

    def _serve(self) -> None:
        channel, nodes = self._channel, self._backing.nodes.by_id
        if channel.is_closed:  # by an earlier callback of this round
            return
        for _ in range(REQUESTS_PER_TURN):
            try:
                received = channel.receive()
            except OSError as error:
                if error.errno not in ENDED:
                    raise
                self.close()
                self._on_end()
                return
            if received is None:
                break
            request, node_id = received
            self._handle(self._handlers.get(request, _not_implemented), nodes[node_id or protocol.ROOT_ID])
        self._forgetting.check()

    def _handle(self, handler: Handler, node: Node) -> None:
        channel = self._channel
        try:
            body = handler(node)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT) and self._backing.free_deleted():
                self._handle(handler, node)
            else:
                send(channel.device, channel.number, code=code_of(error))
        else:
            if body is not None:
                send(channel.device, channel.number, body)

    def _init(self, _: Node) -> bytes:
        minor, read_ahead, offered = self._channel.fields(protocol.INIT_IN)
        self._notices.can_prune = minor >= protocol.PRUNING_MINOR
        agreed = protocol.MAJOR, min(minor, protocol.MINOR), read_ahead, offered & _FEATURES
        background = _BACKGROUND_MAX, _BACKGROUND_MAX * 3 // 4
        pages_max = DATA_BYTES_MAX // mmap.PAGESIZE
        return protocol.INIT_OUT.pack(*agreed, *background, DATA_BYTES_MAX, 1, pages_max)


def _not_implemented(_: Node) -> None:
    """The kernel does not ask again. It does the work itself, or tells callers that it cannot."""
    raise refusal(errno.ENOSYS)
