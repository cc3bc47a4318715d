# `cluster.snapshot`: a node streams the metadata as of a
# linearizable point to an admin.
#
# Rule 1: the state machine is captured between two entries and sent page by page, while more
#         entries are applied. That takes memory for a page, and for everything that changes while
#         the caller reads. So only a few backups run at once, and each has a deadline.
# Rule 2: only voters hold the CA's key. A node without it forwards the whole request to the
#         leader.
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from idunno.base.errors import Exhausted, IdunnoError, NotReady
from idunno.base.ids import BlockId
from idunno.base.version import VERSION
from idunno.coordinator import backup_file as b
from idunno.coordinator.api import TAKE_BACKUP, BackupTaken, TakeBackup
from idunno.coordinator.machine_snapshots import Fetch, holders, small_blocks
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.features.audit.service import record_change, record_export
from idunno.features.secrets.service.key_ring import KeyRing
from idunno.node.members.cluster_keys import ClusterKeys
from idunno.node.system.context import NodeContext
from idunno.sdfs.small.store import SmallStore
from idunno.wire.calls import Call, Lane

AT_ONCE_MAX: Final = 2
READ_S: Final = 30.0
SMALLS_AT_ONCE: Final = 48
"""The number of small contents in a record. They fit even if each has its largest size."""


class BackupService:
    """Serves backups. `fetch` gets small contents from other nodes."""

    def __init__(self, node: NodeContext, small: SmallStore, fetch: Fetch, keys: ClusterKeys, ring: KeyRing) -> None:
        self._node, self._small, self._fetch_small = node, small, fetch
        self._cluster_keys, self._ring = keys, ring
        self._running = 0
        node.server.register(TAKE_BACKUP, self._take)

    async def _take(self, call: Call[TakeBackup]) -> BackupTaken:
        if self._running >= AT_ONCE_MAX:
            raise Exhausted(f"{AT_ONCE_MAX} backups are being taken from this node: wait, or use another node")
        self._running += 1
        try:
            if call.request.keys and self._cluster_keys.ca_key_pem is None:
                return await self._pass_on(call)
            if call.request.keys:
                await record_change(self._node.cluster, call, "cluster.snapshot", "", "with keys")
            else:
                await record_export(self._node.cluster, call, "cluster.snapshot")
            with self._small.pinned():  # keeps contents that are purged while this is sent
                return await self._stream(call)
        finally:
            self._running -= 1

    async def _pass_on(self, call: Call[TakeBackup]) -> BackupTaken:
        leader = self._node.cluster.driver.leader
        if leader is None or leader == self._node.cluster.me or call.peer.node is not None:
            raise NotReady("this node does not have the CA's key, and no leader is known that has it: try again later")
        caller = self._node.peers.to(leader, Lane.BULK)
        async with caller.open(TAKE_BACKUP, call.request, timeout_s=call.remaining_s(), actor=call.actor) as stream:
            while (item := await stream.receive()) is not None:
                await call.send(item.body, item.note)
            return await stream.response()

    async def _stream(self, call: Call[TakeBackup]) -> BackupTaken:
        machine, missing = await self._node.cluster.read(min(READ_S, call.remaining_s())), 0
        secrets_key = await self._ring.for_backup() if call.request.keys else b""
        roster = machine.roster
        head = b.Head(
            b.FORMAT,
            roster.cluster,
            machine.index,
            machine.now_ms,
            roster.machine_version,
            VERSION,
            call.request.keys,
        )
        files = machine.namespace.files
        keys = self._keys(machine, secrets_key) if call.request.keys else b""
        mentioned: list[BlockId] = []
        pages = _pages(machine, mentioned)  # captured here, with no await since the head
        await call.send(msgspec.msgpack.encode(head), b.HEAD)
        for piece in pages:
            for at in range(0, len(piece), b.BYTES_MAX[b.MACHINE]):
                await call.send(piece[at : at + b.BYTES_MAX[b.MACHINE]], b.MACHINE)
            missing += await self._send_smalls(call, mentioned)
            await asyncio.sleep(0)
        for at in range(0, len(keys), b.BYTES_MAX[b.MACHINE]):
            await call.send(keys[at : at + b.BYTES_MAX[b.MACHINE]], b.KEYS)
        return BackupTaken(head.cluster, head.index, files, missing)

    def _keys(self, machine: ClusterStateMachine, secrets_key: bytes) -> bytes:
        ca_key_pem = self._cluster_keys.ca_key_pem
        assert ca_key_pem is not None
        keys = b.Keys(
            self._cluster_keys.ca_pem, ca_key_pem, machine.roster.users(), machine.roster.tokens(), secrets_key
        )
        return msgspec.msgpack.encode(keys)

    async def _send_smalls(self, call: Call[TakeBackup], mentioned: list[BlockId]) -> int:
        """Send the small contents that the last page mentioned. Returns how many no node had."""
        wanted, missing = list(dict.fromkeys(mentioned)), 0
        mentioned.clear()
        store = self._small
        await self._fetch([block for block in wanted if block not in store])
        for at in range(0, len(wanted), SMALLS_AT_ONCE):
            part = wanted[at : at + SMALLS_AT_ONCE]
            contents = {block: await store.get(block) for block in part}
            corrupt = [block for block, content in contents.items() if content is None]
            await self._fetch(corrupt)  # the store has only just found that they are corrupt
            contents |= {block: await store.get(block) for block in corrupt}
            found = [b.Small(block, content) for block, content in contents.items() if content is not None]
            missing += len(part) - len(found)
            if found:
                await call.send(msgspec.msgpack.encode(found), b.SMALL)
        return missing

    async def _fetch(self, blocks: list[BlockId]) -> None:
        if blocks:
            with contextlib.suppress(IdunnoError):  # they count as missing, and the rest is still backed up
                await self._fetch_small(blocks, holders(self._node.machine))


def _pages(machine: ClusterStateMachine, mentioned: list[BlockId]) -> Iterator[bytes]:
    def note(kind: str, record: Any) -> None:
        mentioned.extend(block.block for block in small_blocks(kind, record))

    return b.without_secrets(machine).capture(note)
