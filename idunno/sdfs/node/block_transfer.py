# Receives blocks, passes them on, and sends them to readers.
#
# Rule 1: a block streams through. A node holds the stream's credit and a write buffer of it, never
#         the whole block.
# Rule 2: "stored" is said only of a copy that is verified and synced (blocks.py).
# Rule 3: a chain never waits for a place: a block from another node is taken or refused at once.
#         Only clients queue, and only so many.
# Rule 4: orders carry the leader's term; one of an older term is refused.
# Rule 5: a reader gets the block's bytes in order from any node that has them. When one fails, the
#         next goes on at the offset reached. The reader checks the bytes against the block's name.
#         A whole block that is read from one disk is checked there as well.
from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, nullcontext, suppress
from typing import Final

import msgspec

from idunno.base import tasks
from idunno.base.buffers import release_idle
from idunno.base.errors import (
    Corrupt,
    DeadlineExceeded,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    NotFound,
    StaleTerm,
    Unavailable,
)
from idunno.base.ids import BlockId, NodeId, Term
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.sdfs.core.api import READ_BLOCK, WRITE_BLOCK, ReadBlock, Waiting, WriteBlock, WriteBlockResponse
from idunno.sdfs.core.block_id import check_block_id
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.node.inventory import Report, Reporter
from idunno.sdfs.node.keepalive import keeping_alive
from idunno.sdfs.node.reception import Reception
from idunno.sdfs.small.store import SmallStore
from idunno.sdfs.store.blocks import BlockStore
from idunno.wire.calls import BODY_BYTES_MAX, Actor, Call, Empty, Lane, Peers, Registrar, Role, pack
from idunno.wire.stalls import StallTimeout

REST_S: Final = 5.0
"""When no large piece was in progress for so long, the memory for them goes back to the system: 20
MiB."""
TELL_S: Final = 1.0
"""Between the notes to a block's sender. Several fit into its shortest timeout."""
CHAIN_MAX: Final = 8
RELAY_MAX: Final = 16


class _SourceFailed(Exception):
    """One source of a read failed; `error` says how. Never leaves this file."""

    def __init__(self, error: IdunnoError) -> None:
        super().__init__(str(error))
        self.error = error


class DataNode:
    """This node's part in moving blocks for clients (`block.write`, `block.read`), and its reports
    to the leader.

    `may_write(put, actor)` raises PermissionDenied or Conflict when a client may not write for that
    put, `may_read` when a user may not look at that block; `locate(block)` names nodes that hold a
    block, or may, best first; `report` sends an inventory page to the leader; `heard(put, block,
    size, nodes)` is told which nodes said that they stored a client's block.
    """

    def __init__(
        self,
        me: NodeId,
        blocks: BlockStore,
        small: SmallStore,
        peers: Peers,
        *,
        config: SdfsConfig,
        may_write: Callable[[str, Actor], Awaitable[None]],
        may_read: Callable[[BlockId, Actor], Awaitable[None]],
        locate: Callable[[BlockId], Awaitable[list[NodeId]]],
        report: Report,
        heard: Callable[[str, BlockId, int, Sequence[NodeId]], None] = lambda put, block, size, stored: None,
        must_show: Callable[[BlockId, Actor], bool] = lambda block, actor: False,
    ) -> None:
        self._me, self._blocks, self._small, self._peers, self._config = me, blocks, small, peers, config
        self._may_write, self._may_read, self._locate, self._heard = may_write, may_read, locate, heard
        self._must_show = must_show
        self._reporter = Reporter(me, blocks, report, config, smalls_corrupt=lambda: small.losses)
        self._term = Term(0)
        self._writes = asyncio.Semaphore(config.writes_max)
        self._sends = asyncio.Semaphore(config.sends_max)
        self._writing = self._writes_waiting = self._forwards = self._reads = 0
        self._of_clients: dict[Reception, StallTimeout] = {}  # those with a place, oldest first, and their limits
        self._resting: asyncio.Task[None] | None = None

    @property
    def busy(self) -> bool:
        """Whether blocks are in progress here."""
        return self._writing > 0 or self._forwards > 0 or self._reads > 0

    def register(self, registrar: Registrar) -> None:
        registrar.register(WRITE_BLOCK, self.write)
        registrar.register(READ_BLOCK, self.read)

    def start(self) -> None:
        """After the block store is open."""
        self._blocks.on_change = self._reporter.changed
        self._reporter.start()
        self._resting = tasks.begin(_rest(), "rest rooms")

    async def stop(self) -> None:
        self._blocks.on_change = None
        await tasks.end(self._resting)
        await self._reporter.stop()

    def leader_changed(self, leader: NodeId | None, term: Term) -> None:
        """The node calls this for each change of leader or term that it hears of."""
        self._term = max(self._term, term)
        self._reporter.leader_changed(leader, term)

    # -- writing -----------------------------------------------------------------------------------

    async def write(self, call: Call[WriteBlock]) -> WriteBlockResponse:
        from_node = call.peer.node is not None and call.peer.node != self._me
        self._check_write(call.request, from_node=from_node)
        reception = Reception(self._me, call, self._config)
        telling = tasks.begin(self._tell_of_waits(call, reception, from_node=from_node), "tell a writer to wait")
        try:
            if not from_node:
                return await self._take_from_client(call, reception)
            async with self._place(from_node=True):
                return await reception.run(call.request, self._blocks, self._peers)
        finally:
            telling.cancel()

    async def _take_from_client(self, call: Call[WriteBlock], reception: Reception) -> WriteBlockResponse:
        request, block_s = call.request, self._config.block_s
        if call.actor.role is not Role.NODE:
            await self._may_write(request.put, call.actor)
        try:
            async with self._place(from_node=False), call.stall_timeout(block_s) as self._of_clients[reception]:
                request = msgspec.structs.replace(request, whole=self._must_show(request.block, call.actor))
                response = await reception.run(request, self._blocks, self._peers)
        except TimeoutError:
            raise DeadlineExceeded(
                f"block {request.block[:16]} had not arrived after {block_s:.0f} s, which is the limit for one block"
            ) from None
        finally:
            self._of_clients.pop(reception, None)
        if request.put:
            self._heard(request.put, request.block, request.size, response.stored)
        return response

    async def _tell_of_waits(self, call: Call[WriteBlock], reception: Reception, *, from_node: bool) -> None:
        """Tell the sender what its block waits for. A client that hears nothing takes this node for
        frozen, and begins again at another one."""
        with suppress(IdunnoError):  # the call has ended
            while True:
                await asyncio.sleep(TELL_S)
                limit = self._of_clients.get(reception)
                waiting = reception.waiting if from_node or limit is not None else self._queue_waits_for()
                if limit is not None and waiting.is_for_others:
                    limit.extend(TELL_S)
                await call.send(note=pack(waiting))

    def _queue_waits_for(self) -> Waiting:
        """What holds up the oldest of the clients' blocks, and so those without a place."""
        waiting = next((reception.waiting for reception in self._of_clients), Waiting("disk", self._me))
        return Waiting("slot", self._me) if waiting.cause == "sender" else waiting

    def _check_write(self, request: WriteBlock, *, from_node: bool) -> None:
        check_block_id(request.block)
        chain = request.chain
        if not 0 < request.size <= BLOCK_BYTES_MAX:
            raise InvalidArgument(f"a block has 1 to {BLOCK_BYTES_MAX} bytes, not {request.size}")
        if not 1 <= len(chain) <= CHAIN_MAX or len(set(chain)) != len(chain):
            raise InvalidArgument(f"a chain has 1 to {CHAIN_MAX} different nodes, not {len(chain)}")
        if from_node and self._me not in chain:
            raise InvalidArgument(
                f"node {self._me} is not in the chain that it was sent: only entry nodes pass blocks on"
            )
        if request.term < self._term:
            raise StaleTerm(
                f"the placement is of term {request.term}, but this is term {self._term}: begin the put again"
            )

    @asynccontextmanager
    async def _place(self, *, from_node: bool) -> AsyncIterator[None]:
        """One of the places for blocks in progress. Raises Exhausted."""
        if from_node:
            if self._forwards >= self._config.forwards_max:
                raise Exhausted(f"{self._forwards} blocks from other nodes are in flight here, which is the limit")
            self._forwards += 1
            try:
                yield
            finally:
                self._forwards -= 1
            return
        if self._writes_waiting >= self._config.writes_waiting_max:
            raise Exhausted(
                f"{self._config.writes_max} blocks are in flight and {self._writes_waiting} are "
                "waiting, which is the limit; try again, or through another node"
            )
        self._writes_waiting += 1
        try:
            await self._writes.acquire()
        finally:
            self._writes_waiting -= 1
        self._writing += 1
        try:
            yield
        finally:
            self._writing -= 1
            self._writes.release()

    # -- reading -----------------------------------------------------------------------------------

    async def read(self, call: Call[ReadBlock]) -> Empty:
        request = call.request
        check_block_id(request.block)
        at, end = request.offset, request.offset + request.length
        if not 0 <= at <= end <= BLOCK_BYTES_MAX or len(request.relay) > RELAY_MAX or len(request.exclude) > RELAY_MAX:
            raise InvalidArgument(
                f"cannot read {request.length} bytes from {at} of a block, by {len(request.relay)} nodes"
            )
        if not call.actor.may(Role.ADMIN):  # a node asks on behalf of its own client
            await self._may_read(request.block, call.actor)
        if self._reads >= self._config.reads_max:
            raise Exhausted(
                f"{self._reads} blocks are being read through this node, which is the limit; try another one"
            )
        self._reads += 1
        try:
            if call.peer.node is not None and call.peer.node != self._me:
                # The asking node's client waits already, so this does not queue (rule 3).
                await self._send_from_any(call, at, end)
            else:
                async with self._turn(call):
                    await self._send_from_any(call, at, end)
        finally:
            self._reads -= 1
        return Empty()

    @asynccontextmanager
    async def _turn(self, call: Call[ReadBlock]) -> AsyncIterator[None]:
        """A slot for a block that is being sent to a client."""
        with keeping_alive(call, self._config.stall_s) if self._sends.locked() else nullcontext():
            await self._sends.acquire()
        try:
            yield
        finally:
            self._sends.release()

    async def _send_piece(self, call: Call[ReadBlock], piece: memoryview, note: bytes) -> None:
        """A reader that stands still must not keep a place that others wait for."""
        idle_s = self._config.idle_s
        try:
            async with call.stall_timeout(idle_s):
                await call.send(piece, note)
        except TimeoutError:
            raise DeadlineExceeded(f"nothing was taken of block {call.request.block[:16]} for {idle_s:.0f} s") from None

    async def _send_from_any(self, call: Call[ReadBlock], at: int, end: int) -> None:
        request = call.request
        problems: list[tuple[NodeId, IdunnoError]] = []
        async for node in self._sources(request):
            note = node.encode()
            try:
                async with aclosing(self._pull(node, call, at, end)) as pieces:
                    async for piece in pieces:
                        await self._send_piece(call, piece, note)
                        note = b""
                        at += len(piece)
                return
            except _SourceFailed as failed:
                problems.append((node, failed.error))
                if at == end and (isinstance(failed.error, Corrupt) or request.local_only):
                    # Everything is sent, and the source says that it was wrong.
                    raise failed.error from failed
        if request.local_only:
            raise problems[0][1] if problems else NotFound(f"block {request.block[:16]} is not on this node")
        told = "; ".join(f"{node}: {error}" for node, error in problems) or "no node is known to have it"
        # A node has the block, and can give it later.
        busy = any(isinstance(error, Exhausted) for _, error in problems)
        raise (Exhausted if busy else Unavailable)(f"block {request.block[:16]} cannot be read: {told}")

    async def _sources(self, request: ReadBlock) -> AsyncIterator[NodeId]:
        """The nodes to try. This node comes first when it has the block."""
        if self._me not in request.exclude and (request.block in self._blocks or request.block in self._small):
            yield self._me
        if request.local_only:
            return
        for node in request.relay or await self._locate(request.block):
            if node != self._me and node not in request.exclude:
                yield node

    async def _pull(self, node: NodeId, call: Call[ReadBlock], at: int, end: int) -> AsyncGenerator[memoryview]:
        """The bytes [at, end) from one node, in items' sizes. Raises _SourceFailed."""
        try:
            if node == self._me:
                async with aclosing(self._pull_own(call.request.block, at, end)) as pieces:
                    async for piece in pieces:
                        yield piece
                return
            with keeping_alive(call, self._config.stall_s):  # the reader cannot see that this link is slow
                async with aclosing(self._pull_remote(node, call, at, end)) as pieces:
                    async for piece in pieces:
                        yield piece
        except IdunnoError as error:
            raise _SourceFailed(error) from error

    async def _pull_own(self, block: BlockId, at: int, end: int) -> AsyncGenerator[memoryview]:
        if block not in self._blocks:
            content = await self._small.get(block)
            if content is None:
                raise NotFound(f"block {block[:16]} is not on this node")
            if end > len(content):
                raise InvalidArgument(f"block {block[:16]} has {len(content)} bytes, not {end}")
            yield memoryview(content)[at:end]
            return
        async with aclosing(self._blocks.read(block, at, end - at)) as pieces:
            async for piece in pieces:
                view = memoryview(piece)
                for start in range(0, len(view), BODY_BYTES_MAX):
                    yield view[start : start + BODY_BYTES_MAX]

    async def _pull_remote(self, node: NodeId, call: Call[ReadBlock], at: int, end: int) -> AsyncGenerator[memoryview]:
        request = ReadBlock(call.request.block, at, end - at, local_only=True)
        timeout_s = max(0.1, call.remaining_s() - 1.0)
        async with self._peers.to(node, Lane.BULK).open(READ_BLOCK, request, timeout_s=timeout_s) as stream:
            while True:
                try:
                    async with stream.stall_timeout(self._config.stall_s):
                        item = await stream.receive()
                except TimeoutError:
                    raise DeadlineExceeded(f"node {node} sent nothing for {self._config.stall_s:.0f} s") from None
                if item is None:
                    break
                at += len(item.body)
                if at > end:
                    raise Corrupt(f"node {node} sent more of block {request.block[:16]} than it was asked for")
                yield memoryview(item.body)
            try:
                async with stream.stall_timeout(self._config.stall_s):
                    # This raises Corrupt when the whole block was not what its name says.
                    await stream.response()
            except TimeoutError:
                raise DeadlineExceeded(f"node {node} did not respond for {self._config.stall_s:.0f} s") from None
            if at != end:
                raise Corrupt(f"node {node} ended block {request.block[:16]} {end - at} bytes early")


async def _rest() -> None:
    while True:
        await asyncio.sleep(REST_S)
        release_idle()
