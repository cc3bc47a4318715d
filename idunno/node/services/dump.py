# `cluster.dump`: collects state for a bug report from all reachable nodes.
#
# Rule 1: a dump does not depend on anything that may be broken: no leader, no read of the log, and
#         no other node for longer than NODE_S. Each node sends what it has. The dump lists the
#         unreachable nodes and the parts that failed.
# Rule 2: the size is bounded: PART_BYTES_MAX for a part, MACHINE_BYTES_MAX for the state machine,
#         and the parts of only a few nodes in memory at a time.
# Rule 3: a dump holds no secrets: no key, no token or its hash, no value of a variable, and no
#         content of any file, not even a small one (dump_filter.py).
from __future__ import annotations

import asyncio
import platform as interpreter
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec
from blake3 import blake3

from idunno.base.errors import DeadlineExceeded, Exhausted, IdunnoError, NotFound
from idunno.base.ids import NodeId
from idunno.base.version import VERSION
from idunno.consensus.driver import RaftDriver
from idunno.coordinator.api import DUMP, Dump, Dumped, DumpPart
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.features.audit.service import record_export
from idunno.membership.detector import Membership
from idunno.node.services.dump_filter import filtered_log, filtered_machine
from idunno.node.system.context import NodeContext
from idunno.scheduler.service import SchedulerService
from idunno.sdfs.small.store import SmallStore
from idunno.sdfs.store.blocks import BlockStore
from idunno.wire.calls import BODY_BYTES_MAX, Call, Lane, pack
from idunno.wire.fan_out import ask_all
from idunno.wire.server import Server

NODE_S: Final = 8.0
"""The limit for another node's part. A healthy node needs a tenth of a second; a slower one is what
the report is about."""
NODES_AT_ONCE: Final = 8
PART_BYTES_MAX: Final = 1024 * 1024
LOG_BYTES_MAX: Final = 256 * 1024
LOG_PATH: Final = "logs/node.jsonl"
MACHINE_BYTES_MAX: Final = 64 * 1024 * 1024
"""The metadata of about 300,000 files fits into this."""
MACHINE_S: Final = 20.0
MACHINE_FILE: Final = "machine.snapshot"
CUT_FILE: Final = "machine.cut"
"""The start of a state machine that was too large or too slow to send. It can be inspected, but not
loaded."""
AT_ONCE_MAX: Final = 2
_TOKEN: Final = re.compile(rb"idunno(-|_http_)[a-z2-7]{16,}", re.IGNORECASE)

Parts = dict[str, bytes]


class DumpService:
    """Serves diagnostic dumps. `others` are the ids and names of the other members. `sources` are
    the parts that this node can provide, by name."""

    def __init__(
        self, node: NodeContext, *, others: Callable[[], dict[NodeId, str]], sources: Mapping[str, Callable[[], Any]]
    ) -> None:
        self._node = node
        self._others, self._sources = others, sources
        self._running = 0
        node.server.register(DUMP, self._dump)

    async def _dump(self, call: Call[Dump]) -> Dumped:
        if self._running >= AT_ONCE_MAX:
            raise Exhausted(f"{AT_ONCE_MAX} dumps are being made by this node: wait, or use another node")
        self._running += 1
        try:
            if call.peer.node is None or not call.request.own:  # not again for each node's part
                await record_export(self._node.cluster, call, "cluster.dump")
            return await (self._own(call) if call.request.own else self._gather(call))
        finally:
            self._running -= 1

    async def _own(self, call: Call[Dump]) -> Dumped:
        await _send(call, self._node.name, await self._parts())
        return Dumped(self._node.name, [self._node.name], {})

    async def _gather(self, call: Call[Dump]) -> Dumped:
        me = self._node.name
        await _send(call, me, await self._parts())
        index, digest, complete = await self._send_machine(call)
        names = self._others()
        sending = asyncio.Lock()  # so that the pieces of a file follow each other

        async def relay(other: NodeId) -> None:
            try:
                async with asyncio.timeout(NODE_S):
                    parts = await self._ask(call, other)
            except TimeoutError:
                raise DeadlineExceeded(f"no response within {NODE_S:g} s") from None
            async with sending:
                await _send(call, names[other], parts)

        answered, silent = await ask_all(names, relay, at_once=NODES_AT_ONCE)
        missing = dict(sorted((names[other], str(error)[:500]) for other, error in silent.items()))
        return Dumped(me, sorted([me, *(names[other] for other in answered)]), missing, index, digest, complete)

    async def _ask(self, call: Call[Dump], other: NodeId) -> Parts:
        found: dict[str, bytearray] = {}
        size = 0
        caller = self._node.peers.to(other, Lane.BULK)
        async with caller.open(DUMP, Dump(own=True), timeout_s=NODE_S, actor=call.actor) as stream:
            while (item := await stream.receive()) is not None:
                size += len(item.body)
                if size > 8 * PART_BYTES_MAX:
                    raise Exhausted(f"{size} bytes or more: truncated")
                part = msgspec.msgpack.decode(item.note, type=DumpPart)
                found.setdefault(part.file, bytearray()).extend(item.body)
            await stream.response()
        return {file: bytes(content) for file, content in found.items()}

    # -- what a node has ---------------------------------------------------------------------------

    async def _parts(self) -> Parts:
        parts: Parts = {}
        for name, source in self._sources.items():
            try:
                content = msgspec.json.format(msgspec.json.encode(source()))
            except Exception as error:  # noqa: BLE001 - a report must also work when a part is broken
                content = msgspec.json.encode({"error": repr(error)[:1_000]})
            parts[f"{name}.json"] = content[:PART_BYTES_MAX]
        parts["log.jsonl"] = await self._log()
        return parts

    async def _log(self) -> bytes:
        """The last whole lines of the node's log."""
        try:
            file = await self._node.disk.open(LOG_PATH)
        except NotFound, IdunnoError:
            return b""
        try:
            size = await file.size()
            start = max(0, size - LOG_BYTES_MAX)
            content = await file.read(start, LOG_BYTES_MAX)
        finally:
            await file.close()
        if start:
            content = content[content.find(b"\n") + 1 :]
        return _TOKEN.sub(b"idunno-(a token)", filtered_log(content))

    async def _send_machine(self, call: Call[Dump]) -> tuple[int, str, bool]:
        """Send the state machine. Returns its index, its digest, and whether all of it was sent."""
        machine = self._node.machine
        index, hasher, size = int(machine.index), blake3(), 0
        loop = asyncio.get_running_loop()
        end_s = loop.time() + MACHINE_S
        sent: list[bytes] = []
        complete = True
        for page in filtered_machine(machine).capture():
            size += len(page)
            if size > MACHINE_BYTES_MAX or loop.time() > end_s:
                complete = False
                break
            hasher.update(page)
            sent.append(page)
            await asyncio.sleep(0)
        file = MACHINE_FILE if complete else CUT_FILE
        for page in sent:
            await _send(call, self._node.name, {file: page})
        return index, hasher.hexdigest(), complete


async def _send(call: Call[Dump], node: str, parts: Parts) -> None:
    for file, content in parts.items():
        note = pack(DumpPart(node, file))
        for at in range(0, len(content), BODY_BYTES_MAX):
            await call.send(content[at : at + BODY_BYTES_MAX], note)


def software(node: NodeId, boot: int, now_ms: int) -> dict[str, Any]:
    """What runs here, and which run of it this is."""
    return {
        "idunno": VERSION,
        "machine_version": STATE_MACHINE_VERSION,
        "python": interpreter.python_version(),
        "system": interpreter.platform(),
        "node": node,
        "boot": boot,
        "now_ms": now_ms,
    }


def consensus_state(driver: RaftDriver, roster: Roster) -> dict[str, Any]:
    return {
        "me": driver.me,
        "leader": driver.leader,
        "term": driver.term,
        "commit": driver.commit,
        "applied": driver.applied_index,
        "last": driver.last_index,
        "snapshot": driver.snapshot_index,
        "voters": sorted(driver.voters),
        "voters_index": driver.voters_index,
        "copies_needed": driver.copies_needed,
        "problem": driver.problem,
        "short_of_space": driver.short_of_space,
        "followers": driver.followers(),
        "roster": [[record.node, record.name, record.presence, record.boot, record.voter] for record in roster.nodes()],
    }


def work_in_progress(
    server: Server, scheduler: SchedulerService, small: SmallStore, blocks: BlockStore, membership: Membership
) -> dict[str, Any]:
    leads = scheduler.leading() is not None
    return {
        "tasks": len(asyncio.all_tasks()),
        "connections": server.connections,
        "scheduler_waiting": scheduler.waiting if leads else None,
        "scheduler_recovering": scheduler.recovering if leads else None,
        "small_dropped": small.dropped,
        "small_rotten": small.losses,
        "blocks": len(blocks),
        "blocks_buffered_bytes": blocks.buffered_bytes,
        "blocks_problem": blocks.problem,
        "blocks_rotten": blocks.corrupt,
        "membership": membership.counters,
        "clock_skew_ms": membership.skew(),
    }
