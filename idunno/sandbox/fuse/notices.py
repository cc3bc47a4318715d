"""Tells the kernel to drop what it has cached."""

from __future__ import annotations

import os
import threading
from typing import Final

from idunno.sandbox.fuse import protocol
from idunno.sandbox.fuse.channel import Channel, send
from idunno.sandbox.fuse.nodes import Node

PENDING_MAX: Final = 20_000


class Notices:
    """Most go through a thread, since the kernel waits for locks whose holders wait for us."""

    def __init__(self, channel: Channel) -> None:
        self.can_prune = False
        self._channel = channel
        self._pending: dict[tuple[int, bytes], None] = {}
        self._lock = threading.Lock()
        self._is_sending = False

    def drop_status(self, node: Node) -> None:
        # With a negative offset the kernel keeps the pages, and so needs no lock.
        send(self._channel.device, 0, protocol.INVAL_INODE_OUT.pack(node.id, -1, 0), protocol.INVAL_INODE)

    def drop_pages(self, node: Node, offset: int, size: int) -> None:
        self._post(protocol.INVAL_INODE, protocol.INVAL_INODE_OUT.pack(node.id, offset, size))

    def drop_name(self, folder: Node, name: str) -> None:
        """Even if it is in use. For a folder, that detaches the mounts below it."""
        encoded = os.fsencode(name)
        self._post(protocol.INVAL_ENTRY, protocol.INVAL_ENTRY_OUT.pack(folder.id, len(encoded)) + encoded + b"\0")

    def prune(self, nodes: list[Node]) -> None:
        """Drop those that are not in use. It needs `can_prune`."""
        ids = b"".join(protocol.NUMBER.pack(node.id) for node in nodes)
        self._post(protocol.PRUNE, protocol.PRUNE_OUT.pack(len(nodes)) + ids)

    def has_room(self, count: int) -> bool:
        return len(self._pending) + count <= PENDING_MAX

    def close(self) -> None:
        with self._lock:
            self._pending.clear()

    def _post(self, code: int, body: bytes) -> None:
        with self._lock:
            if len(self._pending) < PENDING_MAX:
                self._pending[code, body] = None
            if not self._is_sending:
                threading.Thread(target=self._send_all, args=(os.dup(self._channel.device),), daemon=True).start()
                self._is_sending = True

    def _send_all(self, device: int) -> None:
        try:
            while notice := self._take():
                send(device, 0, notice[1], notice[0])
        finally:
            os.close(device)

    def _take(self) -> tuple[int, bytes] | None:
        with self._lock:
            self._is_sending = bool(self._pending)
            return self._pending.popitem()[0] if self._pending else None
