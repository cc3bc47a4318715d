"""Bounds the number of nodes. By itself, the kernel forgets files only when memory is short."""

from __future__ import annotations

import stat
from itertools import islice
from typing import Final

from idunno.sandbox.fuse import protocol
from idunno.sandbox.fuse.backing import Backing
from idunno.sandbox.fuse.channel import Channel
from idunno.sandbox.fuse.nodes import Node
from idunno.sandbox.fuse.notices import Notices

NODES_MAX: Final = 40_000
"""Python's dictionaries double their size at 43,690 entries."""
SHARE_TO_FORGET: Final = 16


class Forgetting:
    def __init__(self, channel: Channel, backing: Backing, notices: Notices) -> None:
        self._channel = channel
        self._backing = backing
        self._nodes = backing.nodes
        self._next_at = NODES_MAX
        self._awaited: set[int] = set()  # the ids of the last request that the kernel has not forgotten yet
        self._notices = notices

    def forget(self, node: Node) -> None:
        self._awaited.discard(node.id)
        self._nodes.forget(node, *self._channel.fields(protocol.NUMBER))

    def batch_forget(self, _: Node) -> None:
        for node_id, lookups in protocol.FORGET_ONE.iter_unpack(self._channel.data(protocol.COUNT)):
            self._awaited.discard(node_id)
            self._nodes.forget(self._nodes.by_id[node_id], lookups)

    def check(self) -> None:
        """Ask the kernel to forget the oldest nodes, if there are too many. It keeps those in use,
        as by an overlay, so we ask again only once half of the last request is forgotten, or after
        further growth."""
        count, step = len(self._nodes.by_id), NODES_MAX // SHARE_TO_FORGET
        self._next_at = min(self._next_at, count + step)
        if count < NODES_MAX or (len(self._awaited) > step and count < self._next_at):
            return
        if not self._notices.has_room(2 * step):  # the kernel's answers to the others call us again
            return
        self._next_at = count + step
        oldest = list(islice(self._nodes.by_id.values(), 2 * step))
        self._awaited = {node.id for node in oldest}
        for node in oldest:  # the next time, others have their turn
            self._nodes.by_id[node.id] = self._nodes.by_id.pop(node.id)
        if self._notices.can_prune:
            self._notices.prune(oldest)
            return
        for node in oldest:
            if node.folder and node.kind != stat.S_IFDIR and node not in self._backing.open_files:
                self._notices.drop_name(node.folder, node.name)
