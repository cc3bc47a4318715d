# The blocks on this node's disk.
#
# Rule 1: a block is written to tmp/, verified against its name, synced, renamed to
#         blocks/ab/<name>, and the directory synced; only then does this store say that it has it.
#         Nothing partial ever bears a block's name.
# Rule 2: a block that is read from beginning to end is verified. A corrupt one goes to quarantine
#         (quarantine.py) and is no longer held.
# Rule 3: a whole block is never in memory: at most 2 * WRITE_BYTES of it while it is written, and
#         READ_BYTES or twice that while it is read.
# Rule 4: each publication of a block has a serial, because a finding about an older file says
#         nothing about a newer one.
# Rule 5: no block is taken below the floor of free space, where blocks in progress count as used,
#         nor while the disk fails.
# Rule 6: never await between reading the barrier and `take_out`. A block that is being written is
#         never removed.
from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, Callable
from typing import Final, NoReturn

from idunno.base.disk import Buffer, Disk, File, Space
from idunno.base.errors import (
    WHEN_FULL,
    Corrupt,
    DecodeError,
    DiskFailed,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    NotFound,
)
from idunno.base.ids import BlockId
from idunno.base.tasks import Tasks
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.sdfs.core.block_id import Digest, check_block_id
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.core.pins import Pins
from idunno.sdfs.store.quarantine import DIRECTORY, Quarantine, size_if_whole

log = logging.getLogger("idunno.sdfs")

WRITE_BYTES: Final = 4 * 1024 * 1024
"""Blocks are written and hashed in pieces of this size. Each piece is handed to a thread and back:
with pieces of 2 MiB a put took 5 to 7 % more CPU time."""
CROWDED_WRITE_BYTES: Final = 2 * 1024 * 1024
"""The same while all writers together hold more than BUFFERED_BYTES_MAX."""
READ_BYTES: Final = 512 * 1024
"""Read in pieces of this size."""
READERS_AHEAD_MAX: Final = 16
"""Up to so many readers read the next piece while one is sent. More of them keep a disk busy
without that, and hold half as much."""
BUFFERED_BYTES_MAX: Final = 16 * 1024 * 1024
"""In all writers together: with slow disks and 40 blocks coming, the node stays below 160 MB."""
PIECES_MAX: Final = 256
"""Pieces gathered for one write, however small they are: each costs memory besides its bytes."""
_PROBE: Final = "block-probe"
_TEMPORARY: Final = "block-"  # tmp/ is shared with others; what begins with this is ours


class BlockStore:
    """The blocks this node holds: synced, verified when written, named by content.

    `on_change(block, held)` is called after a block has come or gone; it must not fail or wait.
    """

    def __init__(self, disk: Disk, config: SdfsConfig) -> None:
        self._disk, self._config = disk, config
        self._held: dict[BlockId, tuple[int, int]] = {}  # size, serial
        # Held, but the disk refused to read them, or to sync their name.
        self._doubtful: set[BlockId] = set()
        # Held during renames, because quarantine must not move away what was just published.
        self._names = asyncio.Lock()
        self._directories: set[str] = set()  # of blocks/, at most 256
        self._reserved_bytes = 0  # of writers in progress
        self.buffered_bytes = 0  # received and not yet written
        self._serial = 0
        self._readers = 0
        # Writers in progress, whether they come to an end or not.
        self._writing: dict[BlockId, int] = {}
        # No longer held, or never, but the file is not removed yet.
        self._left: set[BlockId] = set()
        # Tasks that go on when their caller is cancelled.
        self._finishing = Tasks()
        self.pins = Pins()
        self.quarantine = Quarantine(disk)
        self.problem = ""
        """Why no block is taken now: the disk's last failure, until `probe` succeeds. "" when
        blocks are taken."""
        self.corrupt = 0
        """Blocks found corrupt or unreadable since the start."""
        self.on_change: Callable[[BlockId, bool], None] | None = None

    async def open(self) -> None:
        """Remove what an earlier run left half-written, and learn which blocks there are. Only
        names and sizes are read."""
        for path in ("tmp", "blocks", DIRECTORY):
            await self._disk.make_directory(path)
        for entry in await self._disk.list("tmp"):
            if entry.name.startswith(_TEMPORARY) and not entry.is_directory:
                await self._disk.remove(f"tmp/{entry.name}")
        for directory in await self._disk.list("blocks"):
            if not directory.is_directory:
                continue
            self._directories.add(directory.name)
            for entry in await self._disk.list(f"blocks/{directory.name}"):
                if _is_block(entry.name, directory.name) and 0 < entry.size <= BLOCK_BYTES_MAX:
                    self._held[BlockId(entry.name)] = (entry.size, 0)
                else:
                    log.warning(
                        "unknown file among the blocks",
                        extra={"path": f"blocks/{directory.name}/{entry.name}", "size": entry.size},
                    )
            # An earlier process may have died after it named a block and before it synced the name.
            # The block is held from now on, so its name must be synced.
            await self._disk.sync_directory(f"blocks/{directory.name}")
        if self._directories:
            await self._disk.sync_directory("blocks")

    def __contains__(self, block: BlockId) -> bool:
        return block in self._held

    def __len__(self) -> int:
        return len(self._held)

    def held(self) -> list[BlockId]:
        """The blocks that others may count on. One that could not be read lately is kept, and
        tried, but not counted."""
        return [block for block in self._held if block not in self._doubtful]

    def every(self) -> list[BlockId]:
        """All blocks, also those that could not be read lately: they are to be tried again, or
        removed."""
        return list(self._held)

    def counts(self, block: BlockId) -> bool:
        """Whether the block is one of `held`."""
        return block in self._held and block not in self._doubtful

    def was_written_here(self, block: BlockId) -> bool:
        """Whether this process itself wrote, verified and synced the copy that is held, and could
        read it since."""
        return self.counts(block) and self._held[block][1] > 0

    def size(self, block: BlockId) -> int:
        """In bytes. Raises NotFound."""
        try:
            return self._held[block][0]
        except KeyError:
            raise NotFound(f"block {block[:16]} is not here") from None

    @property
    def crowded(self) -> bool:
        """Whether the writers should hold as little as they can."""
        return self.buffered_bytes > BUFFERED_BYTES_MAX

    async def space(self) -> Space:
        """The disk's space, less what the blocks in progress will take."""
        space = await self._disk.space()
        return Space(max(0, space.free_bytes - self._reserved_bytes), space.total_bytes)

    # -- writing -----------------------------------------------------------------------------------

    async def begin(self, block: BlockId, size: int, put: str = "") -> BlockWriter:
        """A writer for one block, which is pinned for `put`.

        Raises Exhausted below the floor of free space or while the disk fails, InvalidArgument,
        DiskFailed.
        """
        check_block_id(block)
        if not 0 < size <= BLOCK_BYTES_MAX:
            raise InvalidArgument(f"a block has 1 to {BLOCK_BYTES_MAX} bytes, not {size}")
        if self.problem:
            raise Exhausted(f"no blocks are accepted while the disk fails: {self.problem}")
        if put:
            self.pins.take(block, put)
        self._writing[block] = self._writing.get(block, 0) + 1
        # This comes before the first await, so that two writers do not share the last free bytes.
        self._reserved_bytes += size
        creating = asyncio.create_task(self._create(block, size), name=f"create {block[:16]}")
        try:
            return await asyncio.shield(creating)
        except asyncio.CancelledError:
            # A thread goes on and makes the file. If nobody removed it, it would stay until the
            # next start.
            self._finishing.begin(_close_unwanted(creating), f"close {block[:16]}")
            raise

    async def _create(self, block: BlockId, size: int) -> BlockWriter:
        try:
            space = await self._disk.space()
            floor = self._config.floor(space)
            if space.free_bytes - self._reserved_bytes < floor:
                raise Exhausted(
                    f"the disk has {space.free_bytes:,} bytes free, {self._reserved_bytes:,} of "
                    f"them promised: no blocks are accepted below {floor:,}; "
                    f"{WHEN_FULL}"
                )
            self._serial += 1
            serial = self._serial
            path = f"tmp/{_TEMPORARY}{serial}-{block[:16]}"
            return BlockWriter(self, block, size, serial, path, await self._disk.open(path, create=True, direct=True))
        except BaseException as error:
            self._note(error)
            self._end(block, size)
            raise

    def _end(self, block: BlockId, size: int) -> None:
        """A writer has ended, with or without success."""
        self._reserved_bytes -= size
        self._writing[block] -= 1
        if not self._writing[block]:
            del self._writing[block]

    def _note(self, error: BaseException) -> None:
        if isinstance(error, DiskFailed) and not self.problem:
            self.problem = str(error)
            log.error("the disk fails: no blocks are accepted", extra={"error": self.problem})

    async def probe(self) -> None:
        """Find out whether a disk that failed works again. Never raises an IdunnoError."""
        try:
            file = await self._disk.open(f"tmp/{_PROBE}", create=True)
            try:
                await file.write(0, [bytes(4096)], sync=True)
            finally:
                await file.close()
            await self._disk.remove(f"tmp/{_PROBE}")
        except (DiskFailed, NotFound) as error:
            self.problem = str(error)
            return
        if self.problem:
            log.warning("the disk works again: blocks are accepted", extra={"was": self.problem})
        self.problem = ""

    async def _publish(self, writer: BlockWriter) -> None:
        directory = writer.block[:2]
        if directory not in self._directories:
            await self._disk.make_directory(f"blocks/{directory}")
            self._directories.add(directory)
        async with self._names:
            await self._disk.rename(writer.path, _path(writer.block))
            if writer.block in self._held:
                self._held[writer.block] = (writer.size, writer.serial)
        try:
            await self._disk.sync_directory(f"blocks/{directory}")
        except DiskFailed:
            # The name may still lead to the older file after a loss of power, and that one may be
            # corrupt.
            self._doubt(writer.block, writer.serial)
            if writer.block not in self._held:
                self._left.add(writer.block)
            raise
        fresh = writer.block not in self._held or writer.block in self._doubtful
        self._held[writer.block] = (writer.size, writer.serial)
        # This must come after the sync, because another writer's sync of that name may have failed
        # meanwhile.
        self._left.discard(writer.block)
        self._doubtful.discard(writer.block)
        if fresh:
            self._tell(writer.block, True)

    # -- reading -----------------------------------------------------------------------------------

    async def read(self, block: BlockId, offset: int, length: int) -> AsyncGenerator[memoryview]:
        """The bytes [offset, offset + length) in pieces of at most READ_BYTES; use under
        `contextlib.aclosing`.

        A read of the whole block is verified: Corrupt comes after the last piece, and the block is
        no longer held. Raises NotFound, DiskFailed, and InvalidArgument for a range outside the
        block.
        """
        size, serial = self.size(block), self._held[block][1]
        if not (offset >= 0 and length >= 0 and offset + length <= size):
            raise InvalidArgument(f"block {block[:16]} has {size} bytes, not {offset} to {offset + length}")
        digest = Digest() if length == size else None
        also = digest.update if digest is not None else None
        file = await self._open_held(block, serial)
        at, end = offset, offset + length
        # While a piece is sent, the next is read and hashed.
        coming: asyncio.Task[memoryview] | None = None
        self._readers += 1
        try:
            while at < end:
                coming = coming or asyncio.create_task(file.read_view(at, min(READ_BYTES, end - at), also=also))
                await asyncio.wait([coming])
                try:
                    piece = coming.result()
                except DiskFailed as error:
                    self._unreadable(block, serial, error)
                    raise
                if not piece:
                    await self._refuse(block, serial, f"ends at {at} of {size} bytes")
                at, coming = at + len(piece), None
                if at < end and self._readers <= READERS_AHEAD_MAX:
                    coming = asyncio.create_task(file.read_view(at, min(READ_BYTES, end - at), also=also))
                yield piece
        finally:
            self._readers -= 1
            try:
                if coming is not None:
                    coming.add_done_callback(_looked_at)
                    await asyncio.wait([coming])
            finally:  # even if this is cancelled once more while it waits for a slow disk
                await file.close()
        if digest is None:
            return
        if digest.block() != block:
            await self._refuse(block, serial, "has content that does not match its name")
        if block in self._doubtful:
            await self._trust_again(block, serial)

    async def _trust_again(self, block: BlockId, serial: int) -> None:
        """A block in doubt was read well. After its name is synced too, others may count on it
        again."""
        try:
            await self._disk.sync_directory(f"blocks/{block[:2]}")
        except DiskFailed as error:
            self._note(error)
            return
        if block in self._doubtful and self._held.get(block, (0, -1))[1] == serial:
            self._doubtful.discard(block)
            self._tell(block, True)

    async def verify(self, block: BlockId) -> bool:
        """Whether the block is held, synced, and on the disk as its name says: it is read again
        from end to end."""
        if block not in self._held:
            return False
        try:
            async for _ in self.read(block, 0, self.size(block)):
                pass
        except Corrupt, NotFound, DiskFailed:
            return False
        return self.counts(block)

    async def _open_held(self, block: BlockId, serial: int) -> File:
        try:
            return await self._disk.open(_path(block), direct=True)
        except NotFound:
            self._gone(block, serial)
            raise NotFound(f"block {block[:16]} is not here: its file has disappeared") from None
        except DiskFailed as error:
            self._unreadable(block, serial, error)
            raise

    async def _refuse(self, block: BlockId, serial: int, why: str) -> NoReturn:
        """The bytes that were read are not the block's. Read it again, and stop holding it if that
        fails too. Raises Corrupt, or DiskFailed."""
        if await self._is_right(block, serial):
            log.error("a block was read wrongly once", extra={"block": block, "why": why})
            self.tell_again(block)  # its reader may have told others that it is corrupt
            raise Corrupt(f"block {block[:16]} on this node {why}, but is right when it is read again")
        log.error("block is corrupt", extra={"block": block, "why": why})
        await asyncio.shield(self._finishing.begin(self._condemn(block, serial), f"quarantine {block[:16]}"))
        raise Corrupt(f"block {block[:16]} on this node {why}; it was moved to the quarantine")

    async def _condemn(self, block: BlockId, serial: int) -> None:
        """Move a corrupt file to quarantine. This goes on when the caller is cancelled: a corrupt
        file that keeps its name would count as the block after the next start."""
        async with self._names:
            if self._gone(block, serial):  # of two readers that find it, the first moves it
                self.corrupt += 1
                try:
                    await self.quarantine.take(_path(block), block)
                    await self._disk.sync_directory(f"blocks/{block[:2]}")
                except (DiskFailed, NotFound) as error:
                    # It is no longer held all the same, and is found and refused again after a
                    # start.
                    log.warning("quarantine failed", extra={"block": block, "error": str(error)})

    async def _is_right(self, block: BlockId, serial: int) -> bool:
        try:
            size = await size_if_whole(self._disk, _path(block), block)
        except NotFound:
            return False
        except DiskFailed as error:
            self._unreadable(block, serial, error)
            raise
        return size > 0 and self._held.get(block) == (size, serial)

    async def acquit(self, block: BlockId) -> int:
        """Read a quarantined block again, and hold it if it is right after all.

        Returns its size, or 0 when it stays in quarantine. Raises DiskFailed, NotFound.
        """
        size = await self.quarantine.size_if_whole(block)
        if not size:
            return 0
        async with self._names:
            if block in self._held or block in self._writing:
                return 0
            await self.quarantine.give_back(block, _path(block))
            self._left.discard(block)  # the file that was to be erased is no longer there
            self._held[block] = (size, 0)
            self._doubtful.add(block)  # until its name is synced
        log.warning("a block in quarantine was found intact, and is used again", extra={"block": block, "bytes": size})
        await self._trust_again(block, 0)
        return size

    def _gone(self, block: BlockId, serial: int) -> bool:
        if self._held.get(block, (0, -1))[1] != serial:
            return False
        del self._held[block]
        self._doubtful.discard(block)
        self._tell(block, False)
        return True

    def _unreadable(self, block: BlockId, serial: int, error: DiskFailed) -> None:
        """Doubt the block, but do not quarantine it.

        A single failure of the device or the system (no more descriptors, a passing error) says
        nothing about the content, and this may be the last copy. The reader asks another replica,
        and nobody counts on this one until it was read well again.
        """
        self._note(error)
        self._doubt(block, serial)

    def _doubt(self, block: BlockId, serial: int) -> None:
        if block not in self._doubtful and self._held.get(block, (0, -1))[1] == serial:
            self._doubtful.add(block)
            log.error("block cannot be read", extra={"block": block})
            self._tell(block, False)

    def tell_again(self, block: BlockId) -> None:
        """Report again that the block is here, because another node should know it and does not."""
        if self.counts(block):
            self._tell(block, True)

    def _tell(self, block: BlockId, held: bool) -> None:
        if self.on_change is not None:
            self.on_change(block, held)

    # -- removing ----------------------------------------------------------------------------------

    def is_written(self, block: BlockId) -> bool:
        """Whether the block is being written now."""
        return block in self._writing

    def take_out(self, block: BlockId) -> None:
        """Stop holding the block at once; `erase` it afterwards. The caller has made sure that
        nobody counts on this copy."""
        assert block not in self._writing, "only what is at rest is removed"
        self._gone(block, self._held[block][1])
        self._left.add(block)

    def left_over(self) -> list[BlockId]:
        """Blocks that were taken out and are still to be erased.

        Either the disk refused to, or the caller was cancelled, or a writer had begun the block
        again and gave up. Also blocks that got their name when the disk refused to sync it.
        """
        return [block for block in self._left if block not in self._writing]

    async def erase(self, block: BlockId) -> None:
        """Remove the file of a block that was taken out, unless it was written again since. Raises
        DiskFailed."""
        async with self._names:
            if block not in self._left or block in self._writing:
                return  # the file is, or may become, that of a newer copy
            with contextlib.suppress(NotFound):
                await self._disk.remove(_path(block))
            self._left.discard(block)


class BlockWriter:
    """A block that is being written to disk. `append` its bytes in order, then `finish`; whatever
    happens, `close` it.

    The next batch is gathered while one is hashed and written. So a writer holds at most 2 *
    WRITE_BYTES, and only CROWDED_WRITE_BYTES when all writers together hold more than
    BUFFERED_BYTES_MAX.
    """

    def __init__(self, store: BlockStore, block: BlockId, size: int, serial: int, path: str, file: File) -> None:
        self.block, self.size, self.serial, self.path = block, size, serial, path
        self._store, self._file = store, file
        self._digest = Digest()
        self._pieces: list[Buffer] = []
        self._pieces_bytes = 0
        self._written = 0  # what was handed to the disk
        self._flushing: asyncio.Task[None] | None = None
        self._publishing: asyncio.Task[None] | None = None
        self._state = "open"  # -> published
        self._closing: asyncio.Task[None] | None = None

    async def append(self, data: Buffer) -> None:
        """The next bytes; the buffer must not change afterwards. Raises InvalidArgument beyond
        `size`, and DiskFailed, perhaps for what was appended before."""
        if self._written + self._pieces_bytes + len(data) > self.size:
            raise InvalidArgument(f"block {self.block[:16]} was announced with {self.size} bytes, but more arrived")
        self._pieces.append(data)
        self._pieces_bytes += len(data)
        self._store.buffered_bytes += len(data)
        enough = CROWDED_WRITE_BYTES if self._store.crowded else WRITE_BYTES
        if self._pieces_bytes >= enough or len(self._pieces) >= PIECES_MAX:
            await self._settled()
            self._begin_flush()
            if self._store.crowded:
                await self._settled()

    def _begin_flush(self) -> None:
        pieces, self._pieces = self._pieces, []
        length, self._pieces_bytes = self._pieces_bytes, 0
        offset, self._written = self._written, self._written + length
        self._flushing = asyncio.create_task(self._flush(offset, pieces, length), name=f"write {self.block[:16]}")

    async def _flush(self, offset: int, pieces: list[Buffer], length: int) -> None:
        try:
            await self._file.write(offset, pieces, also=self._digest.update)
        except DiskFailed as error:
            self._store._note(error)
            raise
        finally:
            self._store.buffered_bytes -= length

    async def _settled(self) -> None:
        """Wait until the batch in progress is written. Raises DiskFailed."""
        if (flushing := self._flushing) is not None:
            # Awaiting the task itself would cancel it when this is cancelled.
            await asyncio.wait([flushing])
            self._flushing = None
            flushing.result()

    async def finish(self) -> None:
        """Verify, sync, publish. On return the block survives a loss of power. Raises DecodeError
        when the bytes are not the block's, DiskFailed."""
        assert self._state == "open", f"finish of a block that is {self._state}"
        await self._settled()
        if self._pieces:
            self._begin_flush()
            await self._settled()
        if self._written != self.size or self._digest.block() != self.block:
            raise DecodeError(
                f"the {self._written} of {self.size} bytes that arrived are not block {self.block[:16]}; send it again"
            )
        try:
            await self._file.sync()
            # This goes on when the caller is cancelled. Otherwise a file could have its name
            # without being held, and would stay until the next start.
            self._publishing = asyncio.create_task(self._store._publish(self), name=f"publish {self.block[:16]}")
            await asyncio.wait([self._publishing])
            self._publishing.result()
        except DiskFailed as error:
            self._store._note(error)
            raise
        self._state = "published"

    async def close(self) -> None:
        """End the writer. The temporary file is removed unless `finish` has succeeded. Never raises
        an IdunnoError."""
        if self._closing is None:
            self._closing = asyncio.create_task(self._close(), name=f"close {self.block[:16]}")
        # This goes on when a caller that was cancelled is cancelled again here.
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        published = self._state == "published"
        if self._publishing is not None and not published:
            await asyncio.wait([self._publishing])
            published = not self._publishing.cancelled() and self._publishing.exception() is None
        self._store._end(self.block, self.size)
        self._store.buffered_bytes -= self._pieces_bytes
        self._pieces, self._pieces_bytes = [], 0
        try:
            try:
                with contextlib.suppress(DiskFailed):
                    # It is noted already, and nobody needs these bytes now.
                    await self._settled()
            finally:
                await self._file.close()
            if not published:
                await self._store._disk.remove(self.path)
        except NotFound:
            # It was renamed, and a later step failed: this is a whole block that is to be erased.
            pass
        except IdunnoError as error:
            log.warning("temporary file stays until the next start", extra={"path": self.path, "error": str(error)})


async def _close_unwanted(creating: asyncio.Task[BlockWriter]) -> None:
    await asyncio.wait([creating])
    if not creating.cancelled() and creating.exception() is None:
        await creating.result().close()


def _looked_at(reading: asyncio.Task[memoryview]) -> None:
    """Read the error of a piece that came after its reader had stopped, so that asyncio does not
    complain."""
    if not reading.cancelled():
        reading.exception()


def _path(block: BlockId) -> str:
    return f"blocks/{block[:2]}/{block}"


def _is_block(name: str, directory: str) -> bool:
    try:
        return check_block_id(name)[:2] == directory
    except InvalidArgument:
        return False
