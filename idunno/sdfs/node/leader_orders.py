# Carries out the leader's orders on a node: take a copy, verify one, remove one.
#
# Rule 1: an order of an older term than this node has seen is refused. Before a copy is made or
#         removed, the node reads a barrier. So it has seen everything that was acknowledged before,
#         including another leader's term.
# Rule 2: a copy is removed only when no open put can count on it (pins.py). In the step that
#         decides so, the node also stops saying that it has the block.
# Rule 3: copies are taken one at a time, and the node pauses between them, so that repair has its
#         share of the link and no more. The pauses of the first few copies come later, so that the
#         loss of a few blocks is repaired as fast as possible.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Final

from idunno.base.errors import (
    Conflict,
    Corrupt,
    DeadlineExceeded,
    DecodeError,
    DiskFailed,
    Exhausted,
    IdunnoError,
    NotFound,
    StaleTerm,
    Unavailable,
)
from idunno.base.ids import NodeId, Term
from idunno.coordinator.ports import Coordination
from idunno.sdfs.core.api import READ_BLOCK, ReadBlock
from idunno.sdfs.core.block_id import check_block_id
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.core.messages import (
    COPY,
    COPY_S,
    DROP,
    HAVE_BLOCK,
    Copy,
    CopyResponse,
    Drop,
    HaveBlock,
    HaveBlockResponse,
)
from idunno.sdfs.node.keepalive import keeping_alive
from idunno.sdfs.store.blocks import BlockStore, BlockWriter
from idunno.wire.calls import Call, Empty, Lane, Peers, Registrar, Stream

BARRIER_S: Final = 5.0
REST_MAX_S: Final = 10.0
"""The longest pause, however slow a copy was, so that a link that recovers is used again soon."""
REST_OWED_S: Final = 2.0
"""The pauses that a node may put off: at 30 % that is 0.9 s of copying, a hundred megabytes on a
gigabit link."""
ORDERS_MAX: Final = 8
"""Copies that wait for their turn here. The leader orders two at once; an old and a new leader
together order four."""


class Orders:
    def __init__(
        self, me: NodeId, coordinator: Coordination, blocks: BlockStore, peers: Peers, *, config: SdfsConfig
    ) -> None:
        self._me, self._coordinator, self._blocks, self._peers, self._config = me, coordinator, blocks, peers, config
        self._term = Term(0)
        self._turn = asyncio.Lock()
        self._waiting = 0
        self._awaits_source = False
        self._rested_s = 0.0  # when the pauses for all copies so far will be over

    def register(self, registrar: Registrar) -> None:
        registrar.register(COPY, self.copy)
        registrar.register(DROP, self.drop)
        registrar.register(HAVE_BLOCK, self.have)

    def _check_term(self, term: int) -> None:
        """Raises StaleTerm for an older term than this node has seen. A newer one counts as seen
        from now on."""
        seen = max(self._term, self._coordinator.driver.term)
        if term < seen:
            raise StaleTerm(f"the order is of term {term}, but this is term {seen}")
        self._term = Term(term)

    # -- verifying ---------------------------------------------------------------------------------

    async def have(self, call: Call[HaveBlock]) -> HaveBlockResponse:
        """Whether the block is here, synced, and right when it is read again from end to end."""
        request = call.request
        block = check_block_id(request.block)
        if request.term:
            self._check_term(request.term)
        if request.put:
            # Pin it before the response, because a put will count on it.
            self._blocks.pins.take(block, request.put)
        return HaveBlockResponse(await self._blocks.verify(block))

    # -- letting go --------------------------------------------------------------------------------

    async def drop(self, call: Call[Drop]) -> Empty:
        block = check_block_id(call.request.block)
        self._check_term(call.request.term)
        mark = self._blocks.pins.mark()
        namespace = (await self._coordinator.read(BARRIER_S)).namespace
        # From here to `take_out` there is no await.
        self._check_term(call.request.term)
        pins = self._blocks.pins
        pins.begin(namespace.puts())
        if pins.is_needed(block, mark, namespace.is_open) or self._blocks.is_written(block):
            raise Conflict(f"block {block[:16]} is being stored here, so it is kept")
        if pins.may_lack(namespace.is_open):
            raise Conflict(
                f"block {block[:16]} may be part of a put that was open when this node started, so it is kept"
            )
        if block in self._blocks:
            self._blocks.take_out(block)
            await self._blocks.erase(block)
        return Empty()

    # -- taking a copy -----------------------------------------------------------------------------

    async def copy(self, call: Call[Copy]) -> CopyResponse:
        request = call.request
        check_block_id(request.block)
        self._check_term(request.term)
        if self._waiting >= ORDERS_MAX:
            raise Exhausted(f"{self._waiting} copies are waiting for their turn here, which is the limit")
        self._waiting += 1
        try:
            # The leader waits for a slow link, but not for a disk that hangs.
            with keeping_alive(call, self._config.stall_s, only_if=lambda: self._awaits_source):
                return await self._copy_in_turn(request)
        finally:
            self._waiting -= 1

    async def _copy_in_turn(self, request: Copy) -> CopyResponse:
        async with self._turn:
            await self._rest()
            await self._coordinator.read(BARRIER_S)
            self._check_term(request.term)
            if request.block not in self._coordinator.machine.references:
                raise Conflict(f"nothing refers to block {request.block[:16]} any more")
            return await self._copy(request)

    async def _rest(self) -> None:
        wait_s = self._rested_s - REST_OWED_S - asyncio.get_running_loop().time()
        if wait_s > 0:
            await asyncio.sleep(wait_s)

    async def _copy(self, request: Copy) -> CopyResponse:
        loop = asyncio.get_running_loop()
        if await self._blocks.verify(request.block):
            # The leader does not know of this copy, and would order it for ever.
            self._blocks.tell_again(request.block)
            return CopyResponse(True)
        if self._blocks.problem:
            # Perhaps only that block's file is bad, and the new one replaces it.
            await self._blocks.probe()
        lacking: list[NodeId] = []
        problems: list[str] = []
        for source in request.sources:
            began_s = loop.time()
            try:
                await self._copy_from(source, request)
            except (NotFound, Corrupt) as error:
                lacking.append(source)
                problems.append(f"{source}: {error}")
            except DiskFailed, Exhausted:
                # This node's own disk fails: the leader has to choose another target, or another
                # time.
                raise
            except IdunnoError as error:
                problems.append(f"{source}: {error}")
            else:
                busy_s = loop.time() - began_s
                rest_s = busy_s * (100 - self._config.repair_link_percent) / self._config.repair_link_percent
                self._rested_s = max(self._rested_s, began_s) + busy_s + min(rest_s, REST_MAX_S)
                return CopyResponse(True, lacking)
        return CopyResponse(False, lacking, "; ".join(problems) or "no source was named")

    async def _copy_from(self, source: NodeId, request: Copy) -> None:
        """Raises Corrupt when the source sent something else, NotFound, DeadlineExceeded,
        DiskFailed, ..."""
        ask = ReadBlock(request.block, 0, request.size, local_only=True)
        writer = await self._blocks.begin(request.block, request.size)
        try:
            async with self._peers.to(source, Lane.BULK).open(READ_BLOCK, ask, timeout_s=COPY_S) as stream:
                received = 0
                while received < request.size:
                    item = await self._in_time(stream, stream.receive(), source)
                    if item is None:
                        break
                    received += len(item.body)
                    if received > request.size:
                        raise Corrupt(f"node {source} sent more than block {request.block[:16]} has")
                    await writer.append(item.body)
                await self._in_time(stream, stream.response(), source)
            await _finish(writer)
        finally:
            await writer.close()

    async def _in_time[T](self, stream: Stream[Empty], step: Awaitable[T], source: NodeId) -> T:
        """Raises Unavailable for a source that is busy or whose disk fails, because this node is
        not to blame for that."""
        self._awaits_source = True
        try:
            async with stream.stall_timeout(self._config.stall_s):
                return await step
        except (DiskFailed, Exhausted) as error:
            raise Unavailable(f"node {source} cannot give it now: {error}") from error
        except TimeoutError:
            raise DeadlineExceeded(f"node {source} sent nothing for {self._config.stall_s:.0f} s") from None
        finally:
            self._awaits_source = False


async def _finish(writer: BlockWriter) -> None:
    try:
        await writer.finish()
    except DecodeError as error:
        raise Corrupt(str(error)) from error
