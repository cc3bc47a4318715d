"""One block on its way into this node: to its disk, and on to the rest of the chain."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import msgspec

from idunno.base.errors import DeadlineExceeded, InvalidArgument
from idunno.base.ids import NodeId
from idunno.sdfs.core.api import Waiting, WriteBlock, WriteBlockResponse
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.node.chain import Copy, LocalCopy, RemoteCopies
from idunno.sdfs.store.blocks import BlockStore
from idunno.wire.calls import BODY_BYTES_MAX, Call, Item, Peers


class Reception:
    """The receiving of the block of one `block.write`."""

    def __init__(self, me: NodeId, call: Call[WriteBlock], config: SdfsConfig) -> None:
        self._me, self._call, self._config = me, call, config
        self._onward: RemoteCopies | None = None
        self._awaits_sender = False

    @property
    def waiting(self) -> Waiting:
        if self._onward is not None and self._onward.awaited is not None:
            return Waiting("next", self._onward.awaited)
        return Waiting("sender" if self._awaits_sender else "disk", self._me)

    async def run(self, request: WriteBlock, blocks: BlockStore, peers: Peers) -> WriteBlockResponse:
        """Receive the block into every copy at once; the response is the sum of theirs."""
        copies: list[Copy] = []
        if self._me in request.chain:
            copies.append(LocalCopy(self._me, blocks, request))
        if rest := [node for node in request.chain if node != self._me]:
            # This is a second less than this node has itself, so that the response about them still
            # gets back.
            timeout_s = max(0.1, self._call.remaining_s() - 1.0)
            self._onward = RemoteCopies(peers, msgspec.structs.replace(request, chain=rest), self._config, timeout_s)
            copies.append(self._onward)
        async with AsyncExitStack() as closing:
            for copy in copies:
                # Each copy is closed, even if this is cancelled while another one closes. The
                # copies on other nodes come first: those nodes hear at once that nothing more
                # comes, however slow the disk is here.
                closing.push_async_callback(copy.close)
            await asyncio.gather(*(copy.begin() for copy in copies))
            await self._receive(copies)
            responses = await asyncio.gather(*(copy.finish() for copy in copies))
        stored = [node for response in responses for node in response.stored]
        return WriteBlockResponse(stored, [failure for response in responses for failure in response.failed])

    async def _receive(self, copies: list[Copy]) -> None:
        """Give each item of the stream to all copies. Returns early when none needs more."""
        received, size, block = 0, self._call.request.size, self._call.request.block[:16]
        now_s = asyncio.get_running_loop().time
        advanced_s = now_s()  # when the last whole item was stored
        while any(copy.wants for copy in copies):
            item = await self._next_item(advanced_s)
            if item is None:
                if received != size:
                    raise InvalidArgument(f"block {block} ended after {received} of {size} bytes")
                return
            received += len(item.body)
            if received > size:
                raise InvalidArgument(f"block {block} was announced with {size} bytes, but more arrived")
            if item.body:
                # The chain comes first: its bytes are in progress while this waits for the disk
                # here.
                for copy in reversed(copies):
                    await copy.append(item.body)
            if len(item.body) >= BODY_BYTES_MAX // 2 or (item.body and received == size):
                advanced_s = now_s()

    async def _next_item(self, advanced_s: float) -> Item | None:
        """A sender that stands still must not keep a place that others wait for."""
        idle_s, block_s, block = self._config.idle_s, self._config.block_s, self._call.request.block[:16]
        # The other limits leave out the time in the queue, which a client's other streams can keep
        # full. A client that is sending gets a whole item through in each turn.
        is_from_client = self._call.peer.node in (None, self._me)
        pace = asyncio.timeout_at(advanced_s + block_s if is_from_client else None)
        self._awaits_sender = True
        try:
            async with pace, self._call.stall_timeout(idle_s):
                return await self._call.receive()
        except TimeoutError:
            if pace.expired():
                raise DeadlineExceeded(f"too little arrived of block {block} in {block_s:.0f} s") from None
            raise DeadlineExceeded(f"nothing arrived of block {block} for {idle_s:.0f} s") from None
        finally:
            self._awaits_sender = False
