# Sends the blocks of a put into the cluster.
#
# Rule 1: BLOCKS_UNDER_WAY blocks are sent while the next is read: four in memory, 32 MiB, whatever
#         the file's size.
# Rule 2: a block is done when a quorum of nodes has said that it is synced there. Nodes that fail
#         are replaced by spares, then by a new placement (`file.begin` with the same put id) for
#         what is left, until the time is over. When too few nodes can take that for PATIENCE_S,
#         they are full, and more time would not help.
# Rule 3: blocks are named by content, so sending one again is harmless, and equal ones are sent
#         once.
# Rule 4: when one of several blocks does not arrive in time over a slow link, blocks are sent one
#         at a time. Otherwise none would ever arrive.
# Rule 5: an upload that stores no block for QUIET_S says which node it waits for.
from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import DeadlineExceeded, Exhausted, IdunnoError, InvalidArgument, StaleTerm, when_left_out
from idunno.base.ids import BlockId, NodeId
from idunno.base.tasks import EARLY_S, abandon
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX, Block
from idunno.sdfs.client.block_stream import send_block
from idunno.sdfs.client.retry import BLOCK_S, PATIENCE_S, Asker
from idunno.sdfs.core.api import (
    BEGIN,
    WRITE_BLOCK,
    Begin,
    BeginResponse,
    BlockCopies,
    Waiting,
    WriteBlock,
    WriteBlockResponse,
)
from idunno.sdfs.core.block_id import Offload, block_id
from idunno.sdfs.core.config import FILE_BLOCKS_MAX
from idunno.wire.attempts import may_pass

Source = Callable[[int], Awaitable[Buffer]]
"""The next bytes of the content, at most that many; empty at the end."""

BLOCKS_IN_FLIGHT: Final = 3
"""While one waits for four disks to sync, the others use the network. That is a twentieth faster
than with two; a fourth gained nothing."""
TOO_SLOW_S: Final = 100.0
"""A block that fails after so long has met a node's limit for one block (config.py, block_s)."""
QUIET_S: Final = 10.0
"""When no block was stored for so long, the user is told why."""
CAUSES: Final = {
    "next": "the copy to node {} is slow or has stalled",
    "slot": "node {} is busy with other uploads",
    "sender": "the data reaches node {} slowly or not at all",
    "disk": "the disk of node {} is slow",
}
"""By `Waiting.cause`."""

KEEP_OPEN_S: Final = 600.0
"""Between signs that a put goes on: the leader waits an hour for the next (config.py,
put_silent_max_ms)."""
KEPT_OPEN_S: Final = 85_000.0
"""The last sign is given then. After a day the leader ends every put (put_open_max_ms), and another
sign would open it again."""


class Upload:
    """The blocks of one put. `begin`, then `send`; then `copies` names blocks and holders for the
    commit."""

    def __init__(
        self, asker: Asker, request: Begin, offload: Offload, *, write_quorum: int | None, sent: Callable[[int], None]
    ) -> None:
        self.blocks: list[Block] = []
        self.size = 0
        self._asker, self._request, self._offload, self._sent = asker, request, offload, sent
        self._write_quorum = write_quorum
        self._stored: dict[BlockId, dict[NodeId, None]] = {}
        self._placement: BeginResponse | None = None
        self._generation = 0
        # Nodes that failed under this placement. A new one gives them another chance.
        self._failed: dict[NodeId, str] = {}
        # The loop time since when too few nodes can take what is left.
        self._lacking_since_s: float | None = None
        self._renewing = asyncio.Lock()
        self._slow = False  # whether blocks are sent one at a time
        self._alone = asyncio.Lock()
        self._names: dict[NodeId, str] = {}
        self._now_s = asyncio.get_running_loop().time
        self._moved_s = self._now_s()  # when a block was last stored, or the user told
        self._cause = ""  # what the entry node has last waited for since a block was stored

    async def begin(self, *, proven: bool = False) -> BeginResponse:
        """Open the put, or ask again where its blocks should go. With `proven`, also ask which of
        their copies count.

        Raises Exhausted when too few nodes could take what is left for PATIENCE_S.
        """
        request, patience_s = self._request, PATIENCE_S
        if self._placement is not None:
            request, patience_s = msgspec.structs.replace(request, size=self._left_bytes()), math.inf
        if proven:
            request = msgspec.structs.replace(request, claimed=self.copies())
        self._placement = await self._asker.ask(BEGIN, request, patience_s=patience_s)
        self._stored.update((copies.block, dict.fromkeys(copies.nodes)) for copies in self._placement.proven)
        self._names.update((one.node, one.name) for one in (*self._placement.replicas, *self._placement.spares))
        self._generation += 1
        self._failed.clear()
        self._cause = ""
        if self._placement.committed is None and (not proven or self.short()):
            self._look_at_room()
        return self._placement

    def lacking(self) -> str:
        """Why too few nodes can take blocks, and what to do; "" if there are enough."""
        placed = self._placement
        assert placed is not None, "begin comes first"
        able, wanted = len(placed.replicas) + len(placed.spares), self._quorum()
        if able >= wanted:
            return ""
        reasons = "; ".join(placed.left_out) or "there are no others"
        next_step = f"; {placed.next_step}" if placed.next_step else when_left_out(reasons)
        return (
            f"{self._request.name}: {wanted} copies are asked for, but only {able} nodes can take "
            f"blocks now ({reasons}){next_step}; or give a lower write quorum"
        )

    def _look_at_room(self) -> None:
        now_s = self._now_s()
        if not (why := self.lacking()):
            self._lacking_since_s = None
        elif self._lacking_since_s is None:
            self._lacking_since_s = now_s
        elif now_s - self._lacking_since_s >= PATIENCE_S:
            raise Exhausted(why)

    def _left_bytes(self) -> int:
        """How much of the content has yet to be stored, as far as is known."""
        in_flight = sum(block.size for block in self.short())
        return max(0, (self._request.size or 0) - self.size) + in_flight

    async def send(self, first: list[Buffer], source: Source) -> None:
        """Send the block in `first`, which is taken out, and then what `source` gives. A first
        block that is not whole is all there is."""
        tasks: set[asyncio.Task[None]] = set()
        keeping = asyncio.create_task(self._keep_open(), name=f"keep put {self._request.put} open")
        reporting = asyncio.create_task(self._report_waits(), name=f"report waits of put {self._request.put}")
        try:
            content = first.pop()
            while len(content):
                block = await self._offload(lambda content=content: block_id(content))  # type: ignore[misc]
                self._note(Block(block, len(content)))
                if block in self._stored:
                    self._sent(len(content))
                else:
                    self._stored[block] = {}
                    while len(tasks) >= BLOCKS_IN_FLIGHT:
                        tasks = await _one_done(tasks)
                    tasks.add(asyncio.create_task(self.store(block, content), name=f"block {block[:16]}"))
                content = await next_block(self._asker, source) if len(content) == BLOCK_BYTES_MAX else b""
            while tasks:
                tasks = await _one_done(tasks)
        finally:
            await abandon(keeping, reporting, *tasks)

    async def _keep_open(self) -> None:
        """Ask the leader for the placement again now and then, so that it does not take the put for
        given up."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + KEPT_OPEN_S
        while loop.time() < end_s:
            await asyncio.sleep(KEEP_OPEN_S)
            with contextlib.suppress(IdunnoError):
                # The code that sends blocks reports what is wrong.
                await self._asker.ask(BEGIN, self._request, patience_s=PATIENCE_S, final=False)

    def _note(self, block: Block) -> None:
        self.blocks.append(block)
        self.size += block.size
        check_file_size(self._request.name, len(self.blocks) * BLOCK_BYTES_MAX)

    def copies(self) -> list[BlockCopies]:
        """For each block, in order, the nodes that have it."""
        return [BlockCopies(b.block, b.size, list(self._stored[b.block])) for b in self.blocks]

    def short(self) -> list[Block]:
        """Blocks, each once, with fewer copies than the quorum of the last placement."""
        return [b for b in dict.fromkeys(self.blocks) if len(self._stored[b.block]) < self._quorum()]

    async def store(self, block: BlockId, content: Buffer) -> None:
        """Send a block until a quorum has it. Raises DeadlineExceeded, and errors that a retry
        cannot cure."""
        stored = self._stored[block]
        attempt = 0
        while True:
            generation, why = self._generation, ""
            # Raised here, it does not count as a node's failure.
            self._asker.left_s(f"sending block {block[:16]}")
            if chain := self._choose(stored):
                try:
                    response = await self._write_in_time(block, content, chain)
                except IdunnoError as error:
                    # Nobody knows which nodes of the chain have the block, so it is sent again.
                    # Exhausted: the entry node is busy. StaleTerm: there is a new leader, which has
                    # to place the block.
                    if not (may_pass(error) or isinstance(error, (Exhausted, StaleTerm))):
                        raise
                    why = f"{self._awaited()}: {error}" if isinstance(error, DeadlineExceeded) else str(error)
                else:
                    stored.update(dict.fromkeys(response.stored))
                    self._failed.update({failure.node: failure.error for failure in response.failed if failure.reached})
                    if len(stored) < self._quorum() and self._choose(stored):
                        continue
            if len(stored) >= self._quorum():  # perhaps because a new placement needs fewer copies
                self._asker.problem, self._lacking_since_s = "", None
                self._moved_s, self._cause = self._now_s(), ""
                self._sent(len(content))
                return
            why = why or "; ".join(f"node {self._name(node)}: {error}" for node, error in self._failed.items())
            self._asker.problem = self._story(block, stored, why)
            self._asker.left_s("sending blocks")
            await self._asker.pause(attempt)
            attempt += 1
            await self._renew(generation)

    def _quorum(self) -> int:
        assert self._placement is not None, "begin comes first"
        return self._write_quorum or self._placement.quorum

    def _choose(self, stored: dict[NodeId, None]) -> list[NodeId]:
        """The nodes that get the block next: all replicas at first, then as many as the quorum
        lacks."""
        assert self._placement is not None, "begin comes first"
        order = [replica.node for replica in (*self._placement.replicas, *self._placement.spares)]
        fresh = [node for node in order if node not in stored and node not in self._failed]
        wanted = self._quorum() if stored else len(self._placement.replicas)
        return fresh[: max(0, wanted - len(stored))]

    async def _renew(self, generation: int) -> None:
        """Get a new placement, unless another block has asked for one meanwhile."""
        async with self._renewing:
            if self._generation == generation:
                await self.begin()

    async def _write_in_time(self, block: BlockId, content: Buffer, chain: list[NodeId]) -> WriteBlockResponse:
        async with self._alone if self._slow else contextlib.nullcontext():
            began_s, has_failed = self._now_s(), True
            try:
                response = await self._write(block, content, chain)
                has_failed = bool(response.failed)
                return response
            finally:
                if has_failed and self._now_s() - began_s > TOO_SLOW_S:
                    self._slow = True

    async def _write(self, block: BlockId, content: Buffer, chain: list[NodeId]) -> WriteBlockResponse:
        assert self._placement is not None, "begin comes first"
        request = WriteBlock(self._request.put, block, len(content), chain, self._placement.term)
        timeout_s = min(BLOCK_S, self._asker.left_s(f"sending block {block[:16]}"))
        async with self._asker.caller().open(WRITE_BLOCK, request, timeout_s=timeout_s) as stream:
            try:
                response = await send_block(stream, memoryview(content), self._heard)
            except TimeoutError:
                raise DeadlineExceeded("the transfer has stalled") from None
        # Only nodes of the chain count, and one that the response does not mention has failed.
        said = {failure.node for failure in response.failed} | set(response.stored)
        self._failed.update({node: "did not respond" for node in chain if node not in said})
        return WriteBlockResponse([node for node in chain if node in response.stored], response.failed)

    def _heard(self, waiting: Waiting) -> None:
        self._cause = CAUSES.get(waiting.cause, "node {} is slow").format(self._name(waiting.node))

    async def _report_waits(self) -> None:
        while True:
            await asyncio.sleep(self._moved_s + QUIET_S - self._now_s())
            if self._now_s() - self._moved_s < QUIET_S - EARLY_S:
                continue
            self._moved_s = self._now_s()
            if self.short():  # otherwise the content is late
                self._asker.tell(self._asker.problem or self._awaited(), QUIET_S)

    def _awaited(self) -> str:
        assert self._placement is not None, "begin comes first"
        return self._cause or CAUSES["sender"].format(self._placement.entry)

    def _name(self, node: NodeId) -> str:
        return self._names.get(node, node)

    def _story(self, block: BlockId, stored: dict[NodeId, None], why: str) -> str:
        assert self._placement is not None, "begin comes first"
        why = why or "; ".join(self._placement.left_out) or "no node could take it"
        return f"block {block[:16]} has {len(stored)} of {self._quorum()} copies ({why})"


def check_file_size(name: str, size: int) -> None:
    """Raises InvalidArgument."""
    most = FILE_BLOCKS_MAX * BLOCK_BYTES_MAX
    if size > most:
        raise InvalidArgument(f"{name} has more than {most:,} bytes, which is the limit for a file; put it in parts")


async def next_block(asker: Asker, source: Source) -> Buffer:
    """`read_block` within the operation's time, because the source may stand still or never end. A
    program that writes at its own pace may take its time.

    Raises DeadlineExceeded.
    """
    if asker.own_pace:
        with asker.standing_still():
            return await read_block(source)
    limit = asyncio.timeout(asker.left_s("reading the content"))
    try:
        async with limit:
            return await read_block(source)
    except TimeoutError:
        if not limit.expired():  # the source's own
            raise
        raise asker.late("the rest of the content has not arrived") from None


async def read_block(source: Source) -> Buffer:
    """The next BLOCK_BYTES_MAX bytes; fewer only at the end of the content."""
    piece = await source(BLOCK_BYTES_MAX)
    if len(piece) in (0, BLOCK_BYTES_MAX):
        return piece
    pieces, length = [piece], len(piece)
    while length < BLOCK_BYTES_MAX and len(piece := await source(BLOCK_BYTES_MAX - length)):
        pieces.append(piece)
        length += len(piece)
    assert length <= BLOCK_BYTES_MAX, "the source gave more than it was asked for"
    return b"".join(pieces)


async def _one_done(tasks: set[asyncio.Task[None]]) -> set[asyncio.Task[None]]:
    """Wait until one of the tasks is done, and return the others. Raises its error."""
    done, others = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in done:
        task.result()
    return others
