"""Bounds the number of nodes. By itself, the kernel forgets files only when memory is short."""

from __future__ import annotations

import os
import stat
import threading
from itertools import islice
from typing import Final

from idunno.sandbox.fuse import protocol
from idunno.sandbox.fuse.backing import Backing
from idunno.sandbox.fuse.channel import Channel, send
from idunno.sandbox.fuse.nodes import Node

NODES_MAX: Final = 80_000
"""Python's dictionaries double their size at 87,381 entries."""
SHARE_TO_FORGET: Final = 16


class Forgetting:
    def __init__(self, channel: Channel, backing: Backing) -> None:
        self.can_prune = False
        self._channel = channel
        self._backing = backing
        self._nodes = backing.nodes
        self._next_at = NODES_MAX
        self._asking: threading.Thread | None = None

    def forget(self, node: Node) -> None:
        self._nodes.forget(node, *self._channel.fields(protocol.NUMBER))

    def batch_forget(self, _: Node) -> None:
        for node_id, lookups in protocol.FORGET_ONE.iter_unpack(self._channel.data(protocol.COUNT)):
            self._nodes.forget(self._nodes.by_id[node_id], lookups)

    def check(self) -> None:
        """Ask the kernel to forget the oldest nodes, if there are too many. It keeps those in use,
        as by an overlay, so we ask again only after further growth."""
        count, step = len(self._nodes.by_id), NODES_MAX // SHARE_TO_FORGET
        if count < self._next_at:
            self._next_at = max(NODES_MAX, min(self._next_at, count + step))
        elif not (self._asking and self._asking.is_alive()):
            self._next_at = count + step
            oldest = list(islice(self._nodes.by_id.values(), 2 * step))
            for node in oldest:  # the next time, others have their turn
                self._nodes.by_id[node.id] = self._nodes.by_id.pop(node.id)
            notifications = self._notifications(oldest)
            device = os.dup(self._channel.device)
            self._asking = threading.Thread(target=_notify, args=(device, notifications), daemon=True)
            self._asking.start()

    def _notifications(self, nodes: list[Node]) -> list[tuple[int, bytes]]:
        if self.can_prune:
            ids = b"".join(protocol.NUMBER.pack(node.id) for node in nodes)
            return [(protocol.PRUNE, protocol.PRUNE_OUT.pack(len(nodes)) + ids)]
        # This drops even a name that is in use. For a folder, it would detach the mounts below.
        return [
            (protocol.INVAL_ENTRY, _entry(node.folder, os.fsencode(node.name)))
            for node in nodes
            if node.folder and node.kind != stat.S_IFDIR and node not in self._backing.open_files
        ]


def _entry(folder: Node, name: bytes) -> bytes:
    return protocol.INVAL_ENTRY_OUT.pack(folder.id, len(name)) + name + b"\0"


def _notify(device: int, notifications: list[tuple[int, bytes]]) -> None:
    """This needs a thread, since the kernel waits for locks whose holders wait for our replies."""
    try:
        for code, body in notifications:
            send(device, 0, body, code)
    finally:
        os.close(device)
