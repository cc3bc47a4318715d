# The two destinations of a block that a node receives: its own disk, and the next node in the
# chain.
#
# Rule 1: either may fail at any moment without holding up the other: the error is kept, and later
#         bytes are dropped.
# Rule 2: only IdunnoErrors are kept like this. Any other error is a bug, and is raised.
# Rule 3: every wait ends: a node that takes nothing is given up, the last of the chain first.
# Rule 4: a node that is slow is not given up, nor one that says that it waits for the next.
from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Protocol

from idunno.base import tasks
from idunno.base.disk import Buffer
from idunno.base.errors import DeadlineExceeded, IdunnoError
from idunno.base.ids import BlockId, NodeId
from idunno.sdfs.core.api import WRITE_BLOCK, CopyFailure, Waiting, WriteBlock, WriteBlockResponse
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.store.blocks import BlockStore, BlockWriter
from idunno.wire.calls import Lane, Peers
from idunno.wire.codec import decode
from idunno.wire.stalls import StallTimeout

log = logging.getLogger("idunno.sdfs")


class Copy(Protocol):
    """One place that a block goes to. The methods are called in order; `close` is always called,
    and last."""

    @property
    def wants(self) -> bool:
        """Whether this copy needs more of the block's bytes: it has not failed, and does not have
        the block already."""
        ...

    async def begin(self) -> None: ...
    async def append(self, body: Buffer) -> None: ...
    async def finish(self) -> WriteBlockResponse: ...
    async def close(self) -> None: ...


class LocalCopy:
    """The copy on this node's disk. A block that is here already is read again from end to end
    instead of written again."""

    def __init__(self, me: NodeId, blocks: BlockStore, request: WriteBlock) -> None:
        self._me, self._blocks, self._request = me, blocks, request
        self._writer: BlockWriter | None = None
        self._error: IdunnoError | None = None
        self._held = False

    @property
    def wants(self) -> bool:
        return self._error is None and not self._held

    async def begin(self) -> None:
        block, size, put = self._request.block, self._request.size, self._request.put
        try:
            if not self._request.whole and await self._have(block, size, put):
                self._held = True
            else:
                self._writer = await self._blocks.begin(block, size, put)
        except IdunnoError as error:
            self._fail(error)

    async def _have(self, block: BlockId, size: int, put: str) -> bool:
        """Whether the block is here, synced, and on the disk as its name says. It is pinned before
        the first look."""
        if block not in self._blocks or self._blocks.size(block) != size:
            return False
        self._blocks.pins.take(block, put)
        return await self._blocks.verify(block) and block in self._blocks

    async def append(self, body: Buffer) -> None:
        if self._error is None and self._writer is not None:
            try:
                await self._writer.append(body)
            except IdunnoError as error:
                self._fail(error)

    async def finish(self) -> WriteBlockResponse:
        if self._error is None and self._writer is not None:
            try:
                await self._writer.finish()
            except IdunnoError as error:
                self._fail(error)
        if self._error is not None:
            return WriteBlockResponse([], [CopyFailure(self._me, str(self._error))])
        return WriteBlockResponse([self._me], [])

    async def close(self) -> None:
        if self._writer is not None:
            await self._writer.close()

    def _fail(self, error: IdunnoError) -> None:
        log.warning("block not stored", extra={"block": self._request.block, "code": error.code, "error": str(error)})
        self._error = error


class RemoteCopies:
    """The copies further down the chain: `request.chain` are those nodes, the next one first.

    Their response is waited for from the beginning: it comes early when they all have the block
    already, or have failed.
    """

    def __init__(self, peers: Peers, request: WriteBlock, config: SdfsConfig, timeout_s: float) -> None:
        self._request, self._idle_s = request, config.idle_s
        self._stall_s = config.stall_s * len(request.chain)
        self._response_s = config.response_s * len(request.chain)
        self._stream = peers.to(request.chain[0], Lane.BULK).open(WRITE_BLOCK, request, timeout_s=timeout_s)
        self._is_open = False
        self._awaiting_response: asyncio.Task[WriteBlockResponse] | None = None
        self._keeping_alive: asyncio.Task[None] | None = None
        self._wait: StallTimeout | None = None  # in progress
        self._slowest = request.chain[0]
        self._error: IdunnoError | None = None

    @property
    def wants(self) -> bool:
        return self._awaiting_response is not None and not self._awaiting_response.done()

    @property
    def awaited(self) -> NodeId | None:
        """The node of the chain that holds this one up now."""
        return None if self._wait is None else self._slowest

    async def begin(self) -> None:
        # A handshake on a full link may take seconds. The failure detector ends the wait for a node
        # that hangs.
        async with self._waiting(self._response_s, "could not be reached in"):
            await self._stream.__aenter__()
            self._is_open = True
            self._keeping_alive = tasks.begin(self._keep_alive(), "keep the next node waiting")
            self._awaiting_response = asyncio.create_task(self._listen(), name=f"copies of {self._request.block[:16]}")
            # This reads the task's error even if `close` cancels it and nobody awaits it.
            self._awaiting_response.add_done_callback(lambda task: task.cancelled() or task.exception())

    async def append(self, body: Buffer) -> None:
        if self.wants:
            async with self._waiting(self._stall_s, "took nothing for"):
                await self._stream.send(body)

    async def finish(self) -> WriteBlockResponse:
        if self._keeping_alive is not None and self._awaiting_response is not None:
            self._keeping_alive.cancel()
            async with self._waiting(self._response_s, "did not confirm the block within"):
                await self._stream.end()
                return self._believed(await self._awaiting_response)
        head, *others = self._request.chain
        behind = [CopyFailure(node, f"after {head} in the chain", reached=False) for node in others]
        return WriteBlockResponse([], [CopyFailure(head, str(self._error)), *behind])

    async def close(self) -> None:
        """Close the stream without a pause: a cancellation in one would leave the copy on this disk
        open."""
        if self._is_open:
            self._is_open = False
            await self._stream.__aexit__(None, None, None)
        for task in filter(None, (self._awaiting_response, self._keeping_alive)):
            task.cancel()
        self._awaiting_response = self._keeping_alive = None

    @asynccontextmanager
    async def _waiting(self, limit_s: float, late: str) -> AsyncIterator[None]:
        """A wait for the next node. If that fails or stalls, the error is kept (rule 1)."""
        try:
            async with self._stream.stall_timeout(limit_s) as self._wait:
                yield
        except (IdunnoError, TimeoutError) as error:
            self._error = error if isinstance(error, IdunnoError) else DeadlineExceeded(f"it {late} {limit_s:.0f} s")
            block, head = self._request.block, self._request.chain[0]
            extra = {"block": block, "node": head, "code": self._error.code, "error": str(self._error)}
            log.warning("replica failed", extra=extra)
            await self.close()
        finally:
            self._wait = None

    async def _listen(self) -> WriteBlockResponse:
        while (item := await self._stream.receive()) is not None:
            if item.note and (waiting := decode(item.note, Waiting)).is_for_others:
                self._slowest = waiting.node
                if self._wait is not None:
                    self._wait.restart()
            else:
                self._slowest = self._request.chain[0]
        return await self._stream.response()

    async def _keep_alive(self) -> None:
        """The next node cannot see that the block comes slowly to this one, and would give up."""
        with suppress(IdunnoError):  # the response has it
            while True:
                await asyncio.sleep(self._idle_s / 3)
                await self._stream.send()

    def _believed(self, response: WriteBlockResponse) -> WriteBlockResponse:
        """Only nodes of this chain count, each once; one that is not mentioned has failed."""
        chain = self._request.chain
        stored = [node for node in chain if node in response.stored]
        said = {failure.node: failure for failure in response.failed}
        failed = [said.get(n, CopyFailure(n, "did not respond")) for n in chain if n not in stored]
        return WriteBlockResponse(stored, failed)
