"""`fsync`, which waits for the disk and for the observer at the same time."""

from __future__ import annotations

import errno
import os
import signal
import threading
from functools import partial
from typing import Final

from idunno.sandbox.fuse import protocol
from idunno.sandbox.fuse.backing import Backing
from idunno.sandbox.fuse.channel import Channel, code_of
from idunno.sandbox.fuse.nodes import Node
from idunno.sandbox.fuse.observer import Observer
from idunno.sandbox.fuse.pools import Pool

SYNCING_THREADS: Final = 8
KILL_CHECK_S: Final = 0.05


class _Sync:
    __slots__ = ("code", "is_interrupted", "is_on_disk", "is_only_data", "number", "parts_left", "thread")

    def __init__(self, number: int, thread: int, *, is_only_data: bool) -> None:
        self.number = number
        self.thread = thread
        self.is_only_data = is_only_data
        self.is_on_disk = False
        self.is_interrupted = False
        self.parts_left = 2
        self.code = 0

    def covers(self, later: _Sync) -> bool:
        return self.is_on_disk and self.is_only_data <= later.is_only_data


class Syncs:
    def __init__(self, channel: Channel, backing: Backing, observer: Observer) -> None:
        self._channel = channel
        self._backing = backing
        self._observer = observer
        self._pool = Pool(SYNCING_THREADS)
        self._waiting: dict[int, _Sync] = {}
        self._lock = threading.Lock()
        self._is_watching = False
        self._closed = threading.Event()

    def fsync(self, node: Node) -> bytes | None:
        if node in self._backing.virtual:
            return b""
        (flags,) = self._channel.fields(protocol.FSYNC_IN)
        sync = _Sync(self._channel.number, self._channel.caller()[2], is_only_data=bool(flags & protocol.ONLY_DATA))
        if isinstance(node.synced, _Sync) and node.synced.covers(sync):
            self._waiting[sync.number] = sync
            self._finish_part(sync)
        else:
            # The thread gets its own descriptor, since a killed caller's may be released meanwhile.
            shared = self._backing.open_files.get(node)
            descriptor = self._backing.open(node, os.O_RDONLY) if shared is None else os.dup(shared)
            node.synced = sync if self._backing.timeout_s else None
            self._waiting[sync.number] = sync
            self._pool.submit(partial(self._sync_disk, sync, descriptor))
        self._observer.on_sync(node, partial(self._finish_part, sync))
        return None

    def interrupt(self, _: Node) -> None:
        """A caller has got a signal. As on a disk, its call goes on. But the kernel cannot end a
        killed process before our reply, and the observer may wait for long. The kernel tells only
        of the first signal, so a thread watches for the last."""
        (number,) = self._channel.fields(protocol.NUMBER)
        with self._lock:
            if sync := self._waiting.get(number):
                sync.is_interrupted = True
                if not self._is_watching:
                    self._is_watching = True
                    threading.Thread(target=self._release_killed, daemon=True).start()

    def close(self) -> None:
        self._closed.set()
        self._pool.close()

    def _sync_disk(self, sync: _Sync, descriptor: int) -> None:
        try:
            (os.fdatasync if sync.is_only_data else os.fsync)(descriptor)
            sync.is_on_disk = True
        except OSError as error:
            sync.code = code_of(error)
        os.close(descriptor)  # after the reply, this would compete for the GIL with the caller's next request
        self._finish_part(sync)

    def _finish_part(self, sync: _Sync) -> None:
        with self._lock:
            sync.parts_left -= 1
            if sync.parts_left or self._waiting.pop(sync.number, None) is None:
                return
        self._channel.reply_later(sync.number, code=sync.code)

    def _release_killed(self) -> None:
        while not self._closed.wait(KILL_CHECK_S):
            with self._lock:
                interrupted = [sync for sync in list(self._waiting.values()) if sync.is_interrupted]
                if not interrupted:
                    self._is_watching = False
                    return
                killed = [sync for sync in interrupted if _is_killed(sync.thread)]
                for sync in killed:
                    del self._waiting[sync.number]
            for sync in killed:
                self._channel.reply_later(sync.number, code=-errno.EINTR)


def _is_killed(thread: int) -> bool:
    """The kernel turns each fatal signal into a pending SIGKILL for all threads."""
    try:
        with open(f"/proc/{thread}/status", "rb") as status:
            pending = next(line for line in status if line.startswith(b"SigPnd:"))
    except OSError:  # it is in another PID namespace, and waits for the observer
        return False
    return bool(int(pending.split()[1], 16) >> signal.SIGKILL - 1 & 1)
