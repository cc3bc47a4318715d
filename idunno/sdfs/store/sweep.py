# Removes the blocks on this node that nothing refers to.
#
# Rule 1: a linearizable read comes first. Then one step without an await decides by this node's own
#         state machine: nothing refers to the block, no open put counts on it, and nobody writes
#         it. In that step the node stops saying that it has the block.
# Rule 2: nothing is removed until all puts that were open at the first barrier have ended (pins.py,
#         rule 3).
# Rule 3: the work is bounded: BATCH blocks for each barrier. All blocks are looked at after the
#         start and once an hour, in slices; in between only those that were reported as freed.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from idunno.base import tasks
from idunno.base.errors import DiskFailed, IdunnoError
from idunno.base.ids import BlockId
from idunno.coordinator.ports import Coordination
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.store.blocks import BlockStore

log = logging.getLogger("idunno.sdfs")

BATCH: Final = 256
"""Removed after one barrier: 2 GB at most, 100 ms of a slow disk."""
SLICE: Final = 5_000
"""Blocks looked at in one turn of the loop: a millisecond or two."""
LOOK_AGAIN_S: Final = 3_600.0
"""Between looks at all blocks. A node that took over a snapshot was not told which blocks were
freed before it."""
GATHER_S: Final = 1.0
BARRIER_S: Final = 10.0


class Sweeper:
    def __init__(
        self,
        coordinator: Coordination,
        blocks: BlockStore,
        *,
        config: SdfsConfig,
        kept_elsewhere: Callable[[list[BlockId], int], Awaitable[set[BlockId]]],
    ) -> None:
        """`kept_elsewhere(blocks, copies)`: those of the blocks that have so many copies on other
        nodes."""
        self._coordinator, self._blocks, self._config = coordinator, blocks, config
        self._kept_elsewhere = kept_elsewhere
        self._candidates: dict[BlockId, None] = {}
        self._looked = False  # at all blocks, since `_look_again_s` was set
        self._look_again_s = 0.0
        self._wake = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = tasks.begin(self._run(), "sweep")

    async def stop(self) -> None:
        await tasks.end(self._task)
        self._task = None

    def freed(self, blocks: Iterable[BlockId]) -> None:
        """The command that was just applied freed these blocks: nothing refers to them now."""
        held = [block for block in blocks if block in self._blocks or self._blocks.is_written(block)]
        if held:
            self._candidates.update(dict.fromkeys(held))
            self._wake.set()

    async def _run(self) -> None:
        while True:
            try:
                async with asyncio.timeout(self._config.sweep_s):
                    await self._wake.wait()
                await asyncio.sleep(GATHER_S)
            except TimeoutError:
                pass
            self._wake.clear()
            try:
                await self.sweep()
            except IdunnoError as error:
                # There is no quorum, or the disk fails: the next sweep goes on.
                log.info("blocks could not be swept", extra={"code": error.code, "error": str(error)})

    async def sweep(self) -> int:
        """Remove what can be removed now. Returns how many blocks. Raises IdunnoError."""
        if not self._looked or asyncio.get_running_loop().time() >= self._look_again_s:
            await self._look_at_all()
        removed = await self._erase(self._blocks.left_over())
        while self._candidates or self._ended():
            batch = await self._decide()
            removed += await self._erase(batch)
            if len(batch) < BATCH:
                break
        if removed:
            log.info("blocks swept", extra={"blocks": removed})
        await self._clear_quarantine()
        return removed

    async def _erase(self, batch: list[BlockId]) -> int:
        """Remove the files of blocks that are no longer held.

        If the disk refuses one, the next sweep tries it again, and the others are removed all the
        same.
        """
        removed, refused = 0, None
        for block in batch:
            try:
                await self._blocks.erase(block)
                removed += 1
            except DiskFailed as error:
                refused = error
        if refused is not None:
            log.warning("files not removed", extra={"blocks": len(batch) - removed, "error": str(refused)})
        return removed

    def _ended(self) -> bool:
        """Whether puts that wrote here have ended, as far as this node's state machine knows."""
        namespace = self._coordinator.machine.namespace
        return not all(map(namespace.is_open, self._blocks.pins.puts()))

    async def _look_at_all(self) -> None:
        """Find all blocks that nothing refers to after the barrier. `freed` reports later ones."""
        machine = await self._coordinator.read(BARRIER_S)
        self._blocks.pins.begin(machine.namespace.puts())
        for number, block in enumerate(self._blocks.every()):
            if number % SLICE == SLICE - 1:
                await asyncio.sleep(0)
            if block not in machine.references:
                self._candidates[block] = None
        self._looked = True
        self._look_again_s = asyncio.get_running_loop().time() + LOOK_AGAIN_S

    async def _decide(self) -> list[BlockId]:
        """Read a barrier, then stop holding up to BATCH blocks, and return them to be erased."""
        mark = self._blocks.pins.mark()
        machine = await self._coordinator.read(BARRIER_S)
        # From here to the end there is no await.
        free = self._blocks.pins.settle(mark, machine.namespace.is_open)
        self._candidates.update(dict.fromkeys(free))
        if self._blocks.pins.may_lack(machine.namespace.is_open):
            log.info(
                "no blocks are swept: a put has been open since the start", extra={"blocks": len(self._candidates)}
            )
            return []
        batch: list[BlockId] = []
        written: list[BlockId] = []  # a copy that the leader ordered may be published without a pin
        looks_left = SLICE
        while self._candidates and looks_left and len(batch) < BATCH:
            looks_left -= 1
            # Take the last one, because a search for the first steps over all removed ones.
            block, _ = self._candidates.popitem()
            if self._blocks.is_written(block):
                written.append(block)
            elif self._is_removable(block, machine):
                self._blocks.take_out(block)
                batch.append(block)
        if self._candidates and not looks_left:
            self._wake.set()  # the next look goes on
        self._candidates.update(dict.fromkeys(written))
        return batch

    def _is_removable(self, block: BlockId, machine: ClusterStateMachine) -> bool:
        # A pinned block is reported again when its last put has ended, and one that something
        # refers to when it is freed.
        return block in self._blocks and block not in machine.references and block not in self._blocks.pins

    async def _clear_quarantine(self) -> None:
        """Remove corrupt files that are no longer of use, or in the way. The last copy is kept,
        because it may be right after all."""
        corrupt = await self._blocks.quarantine.blocks()
        if not corrupt:
            return
        space = await self._blocks.space()
        is_full = space.free_bytes < self._config.floor(space)
        machine = await self._coordinator.read(BARRIER_S)
        kept = await self._kept_elsewhere(corrupt, 1 if is_full else machine.roster.copies_wanted())
        for block in corrupt:
            if block in kept or block in self._blocks or block not in machine.references:
                try:
                    await self._blocks.quarantine.remove(block)
                except DiskFailed as error:
                    log.info("quarantine not cleared", extra={"block": block, "error": str(error)})
                    return
