# Takes and restores snapshots of the state machine for the consensus layer.
#
# Rule 1: A snapshot does not hold the contents of small files. All contents to which it refers must
#         be synced in this node's own store before the log that brought them is cut, and before a
#         received snapshot counts (docs/internals/consensus.md). Then the store drops the
#         contents to which neither the snapshot nor any later entry refers. If the store could not
#         take a content when its entry came, it takes the content from the log before that is cut.
#         Only a content that is neither there nor on another node is lost.
# Rule 2: All parts of the node keep the same state machine object. A restored state machine
#         replaces what is inside it. Subscribers are notified as if everything had changed.
# Rule 3: A state machine may hold a million files. So a new one is made, and the old one is freed,
#         in a thread and in steps that give other threads their turn (in_slices.py). The garbage
#         collector does not search either of them, because what they hold is not garbage.
from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, aclosing, nullcontext
from itertools import chain
from typing import Any, Protocol

from idunno.base.errors import Corrupt, DiskFailed, NotFound, Unavailable
from idunno.base.ids import BlockId, NodeId
from idunno.base.tasks import Tasks
from idunno.consensus.core.voters import names_voters
from idunno.coordinator.applier import Applier
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.commands import CompleteTask, PutSmall, decode_entry
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX, Block, held_input
from idunno.coordinator.state_machine.state import snapshot as snapshots
from idunno.coordinator.state_machine.state.block_checks import small_block

Fetch = Callable[[Sequence[BlockId], Sequence[NodeId]], Awaitable[None]]
"""Fetch these small contents from these nodes, and sync them here. Raises IdunnoError when that
cannot be done now."""


class Smalls(Protocol):
    """The node's store of small contents."""

    @property
    def losses(self) -> int:
        """How many contents the store has held, found unreadable, and does not hold any more."""
        ...

    def mark(self) -> None:
        """Begin a new mark: the next sweep leaves only what is held from now on."""
        ...

    def hold(self, block: BlockId) -> bool:
        """Whether the content is here. If it is, the next sweep leaves it."""
        ...

    async def room(self) -> None:
        """Wait, for a bounded time, until there is room for the contents of a slice of entries.
        Raises nothing."""
        ...

    async def keep_surely(self, block: BlockId, content: bytes) -> None:
        """Raises IdunnoError when there is no room."""
        ...

    async def flush(self) -> None: ...

    async def sweep(self) -> None:
        """Drop the contents that were not held since `mark`. Raises nothing; a content that cannot
        go yet stays."""
        ...


class Offload(Protocol):
    async def __call__[T](self, work: Callable[[], T], /) -> T: ...


log = logging.getLogger("idunno.coordinator")


async def _read(payloads: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """Ends early where the log is damaged, cannot be read or was cut."""
    try:
        async for payload in payloads:
            yield payload
    except (Corrupt, DiskFailed, NotFound) as error:  # other nodes have the contents
        log.warning("log not read for small contents", extra={"problem": str(error)})


class Keeper:
    """The consensus.snapshots.StateMachine of a node."""

    def __init__(
        self,
        applier: Applier,
        smalls: Smalls,
        fetch: Fetch,
        offload: Offload,
        *,
        lasting: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        """`lasting`: a context for creating long-lived objects."""
        self.applier, self.smalls, self.fetch, self.offload, self.lasting = applier, smalls, fetch, offload, lasting
        self._freeing = Tasks()
        self._missing: dict[BlockId, None] = {}
        self._losses = 0  # the store's count before its contents were checked

    def capture(self) -> Iterator[bytes]:
        lacking: dict[BlockId, None] = {}
        self._missing, self._losses = lacking, self.smalls.losses
        self.smalls.mark()
        return self.applier.machine.capture(lambda kind, record: note_lacking(kind, record, self.smalls, lacking))

    async def room(self) -> None:
        await self.smalls.room()

    async def secure(self, payloads: AsyncGenerator[bytes]) -> None:
        async with aclosing(payloads):
            if self._missing:
                await self._restore_from_log(self._missing, payloads)
        await self.smalls.flush()
        if self._missing:
            await self.fetch(list(self._missing), holders(self.applier.machine))
        if self.smalls.losses != self._losses:
            raise Unavailable(
                "small contents were found unreadable since the snapshot was begun: the next one has them fetched"
            )

    async def _restore_from_log(self, lacking: dict[BlockId, None], payloads: AsyncGenerator[bytes]) -> None:
        """Store the contents of `lacking` that entries of the log brought, and take them out of
        `lacking`."""
        async for payload in _read(payloads):
            content = small_content(payload)
            if content is not None and (block := small_block(content).block) in lacking:
                await self.smalls.keep_surely(block, content)
                del lacking[block]
                if not lacking:
                    return

    async def settled(self) -> None:
        await self.smalls.sweep()

    def restore(self) -> Restoring:
        return Restoring(self)

    def install(self, machine: ClusterStateMachine) -> None:
        old = self.applier.replace(machine)
        self._freeing.begin(self.offload(old.free), "free the old state machine")


class Restoring:
    """A consensus.snapshots.Restore."""

    def __init__(self, keeper: Keeper) -> None:
        self._keeper = keeper
        self._reader = snapshots.Reader()
        self._missing: dict[BlockId, None] = {}
        self._losses = keeper.smalls.losses  # before the store's contents are checked
        self._machine: ClusterStateMachine | None = None

    def feed(self, piece: bytes) -> None:
        for kind, rows in self._reader.feed(piece):
            for record in rows:
                note_lacking(kind, record, self._keeper.smalls, self._missing)

    async def finish(self) -> None:
        self._machine = await self._keeper.offload(self._build_machine)

    def _build_machine(self) -> ClusterStateMachine:
        with self._keeper.lasting():
            machine = ClusterStateMachine.restored(self._reader, self._keeper.applier.machine.supports)
            self._reader.free()
        return machine

    async def complete(self, leader: NodeId) -> None:
        assert self._machine is not None
        if self._losses != self._keeper.smalls.losses:
            # Check again which of the referenced contents the store lacks.
            self._losses = self._keeper.smalls.losses
            self._missing = await all_lacking(self._machine, self._keeper.smalls)
        await self._keeper.fetch(list(self._missing), [leader, *holders(self._machine)])
        if self._losses != self._keeper.smalls.losses:
            raise Unavailable("small contents were found unreadable meanwhile: they are fetched at the next attempt")

    def install(self) -> None:
        assert self._machine is not None
        self._keeper.install(self._machine)


def holders(machine: ClusterStateMachine) -> list[NodeId]:
    """The present nodes. Each of them may hold any small content."""
    return machine.roster.present_nodes()


async def all_lacking(machine: ClusterStateMachine, smalls: Smalls) -> dict[BlockId, None]:
    """The contents that the state machine refers to and the store lacks."""
    lacking: dict[BlockId, None] = {}
    for _ in machine.capture(lambda kind, record: note_lacking(kind, record, smalls, lacking)):
        await asyncio.sleep(0)
    return lacking


def note_lacking(kind: str, record: Any, smalls: Smalls, lacking: dict[BlockId, None]) -> None:
    for block in small_blocks(kind, record):
        if not smalls.hold(block.block):
            lacking[block.block] = None


def small_content(payload: bytes) -> bytes | None:
    """The content of a small file that an entry of the log may have brought. The entry may also
    have been refused."""
    if not payload or names_voters(payload):
        return None
    command = decode_entry(payload).command
    if isinstance(command, PutSmall | CompleteTask) and len(command.content) <= SMALL_BYTES_MAX:
        return command.content
    return None


def small_blocks(kind: str, record: Any) -> Iterator[Block]:
    """The small contents that a row of a snapshot refers to."""
    if kind in ("file", "trash"):
        yield from chain.from_iterable(version.blocks for version in record.versions if version.small)
    elif kind == "job":
        yield from held_input(record.record) if record.record.input_small else ()
        for task in record.tasks:
            yield from task.output.blocks if task.output is not None and task.output.small else ()
    elif kind == "model":
        for file in chain.from_iterable(one.files for one in (record.record, *record.others) if one is not None):
            yield from file.blocks if file.size <= SMALL_BYTES_MAX else ()
