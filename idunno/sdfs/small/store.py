# Contents of small files (up to SMALL_BYTES_MAX), kept on every node.
#
# Rule 1: the bytes come with the log (KeepSmall), so this store is only a copy. `keep` queues a
#         content, a task writes it later, and only a full segment and `close` are synced. What a
#         crash loses comes again when the log is replayed.
# Rule 2: a content can be read from the moment it is kept: from the queue until it is on the disk.
# Rule 3: every content that is read is checked against its name. A bad record counts as missing.
# Rule 4: a content that nothing refers to is removed with its segment. The contents that a snapshot
#         refers to, and those kept since, are marked (sweep_marks.py). When that snapshot counts,
#         each full segment of which half or less is marked is swept: its marked contents are
#         rewritten, and synced before the file is removed. So this store always has what the
#         state machine of the newest snapshot and the log after it refer to.
# Rule 5: what a failed sync may have lost is rewritten before anything counts as synced, because
#         the system reports success for the next sync. Until a segment is removed, the store knows
#         where its contents lay there: if a newer copy is found bad, the older one counts again.
# Rule 6: a content that cannot be read is not forgotten, because a disk may fail for a while. It
#         does not count as present until it was read, or kept again. A file in which damage was
#         found is neither cut nor written to: the next one is begun.
# Rule 7: the queue is bounded, and the loop that applies the log waits for `room` in it. While the
#         disk fails nothing waits for it: contents are dropped with a log line, read from other
#         nodes, and kept again from the log before that is cut (machine_snapshots.py).
#
# The format of segments is in segments.py.
from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterator
from typing import Final

from idunno.base import tasks
from idunno.base.disk import Buffer, Disk, File
from idunno.base.errors import DiskFailed, Exhausted, IdunnoError, NotFound
from idunno.base.ids import BlockId
from idunno.sdfs.core.block_id import Offload, block_id
from idunno.sdfs.small.index import SLICE, Places
from idunno.sdfs.small.open_segments import Readers
from idunno.sdfs.small.segments import HEAD_BYTES, PAGE_BYTES, SEGMENT_MAGIC, Walk, head_of, path_of
from idunno.sdfs.small.sweep_marks import Marks, Place

log = logging.getLogger("idunno.sdfs")

SEGMENT_BYTES_MAX: Final = 64 * 1024 * 1024
"""After a segment has reached this size the next one is begun.

This bounds what the loss of one costs. To scan one at the start takes 1 MiB of memory, whatever its
size.
"""
QUEUE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Room for 4,096 of the largest small files. They are written faster than the log is synced, so the
queue fills up only when the disk fails."""
BATCH_BYTES: Final = 1024 * 1024
GATHER_S: Final = 0.05
"""How long queued contents may wait for more. Nothing depends on their being on the disk (rule 1),
and each write costs two hand-overs to a thread, however small it is."""
RETRY_S: Final = 1.0
STALL_S: Final = 10.0
"""A disk that writes nothing for so long counts as failing: the sync of a full segment takes 7 s at
10 MB/s."""
KEEP_TRIES: Final = 3
"""Flushes by which `keep_surely` tries to find room. That takes a second, unless the log fills the
queue as fast as it is written."""
LIVE_SHARE_MAX: Final = 0.5
"""The largest marked share of a segment that is swept: at most one byte is written for each byte
freed."""
CRAMPED_SHARE: Final = 0.9
"""The same on a disk that is nearly full: there up to nine bytes are written for each byte
freed."""
SWEEP_S: Final = 60.0
"""For one sweep, during which no snapshot is taken. It is enough for some GB, more than a million
new files bring between two snapshots."""
FAILED_PAGES_MAX: Final = 16
"""Unreadable pages of one segment after which the rest of it counts as unreadable: each may take a
failing disk seconds."""
EMPTY: Final = block_id(b"")
"""An empty file's content takes no record."""

_CORRUPT: Final = "the content does not match its name"


class SmallStore:
    """Small contents by their BLAKE3."""

    def __init__(self, disk: Disk, offload: Offload) -> None:
        self._disk, self._offload = disk, offload
        self.segment_bytes, self.live_share_max = SEGMENT_BYTES_MAX, LIVE_SHARE_MAX
        self._places = Places()
        self._unscanned: set[int] = set()
        """Segments that could not be read at the start. Their contents are unknown, so they stay
        for the next start."""
        # Segments that could not be swept when that was last tried.
        self._stubborn: set[int] = set()
        # From `mark` until the end of its sweep, or the next `mark`.
        self._marks: Marks | None = None
        self._pins = 0
        self._doubted: set[int] = set()
        """Segments whose sync failed. The system may report success for the next sync. So nothing
        more is written to them, and nothing counts as synced before their contents are rewritten
        , and synced, elsewhere."""
        self._synced = True  # whether the current segment was ever synced since it was begun
        # Doubted segments that were never synced: nothing in them is durable.
        self._hollow: set[int] = set()
        self.gaps = False
        """Whether the start skipped damage, so that nobody knows what is missing. The torn end
        of the last segment does not count: a loss of power leaves that, and the log has what came
        since the last sync."""
        self._queue: dict[BlockId, bytes] = {}  # in order of arrival
        self._queue_bytes = 0
        self._segment, self._end = 0, 0  # where the next record goes
        # The file of that segment. None: the next record begins the next segment.
        self._file: File | None = None
        self._writing = asyncio.Lock()  # `flush` and the task write alike
        self._flushing = asyncio.Lock()
        self._follows = True
        """Whether the disk writes what is queued, so that it makes sense to wait for it."""
        self._tried = asyncio.Event()  # set after each try to write some of the queue
        self._wake = asyncio.Event()
        self._full = asyncio.Event()  # enough is queued for a batch, or this is closing
        self._closing = asyncio.Event()
        self._closed = False
        self._readers = Readers(disk, path_of)
        self._task: asyncio.Task[None] | None = None
        self.dropped = 0
        """Contents that did not fit the queue, since the start."""

    async def open(self) -> None:
        """Read all segments to learn what they hold."""
        await self._disk.make_directory("small")
        whole = True
        for segment, size in sorted((await self._sizes()).items()):
            self.gaps = self.gaps or not whole  # damage before the last segment is a gap
            whole = await self._scan(segment, size)
            self._segment, self._end = segment, size
        try:
            if whole and self._segment:
                self._file = await self._disk.open(path_of(self._segment))
            else:
                if self._segment:  # its good records may never have been synced
                    self._doubted.add(self._segment)
                await self._begin(self._segment + 1)
        except DiskFailed as error:  # a node with a full disk must start, too
            log.error("no segment of small contents to write to", extra={"error": str(error)})
        self._task = tasks.begin(self._write_behind(), "small-store")

    async def _scan(self, segment: int, size: int) -> bool:
        """Index a segment's good records. Returns whether all of it is good, so that more can be
        written to it."""
        walk = Walk(self._disk, path_of(segment), size, self._offload)
        async with contextlib.aclosing(walk.chunks()) as chunks:
            async for begin, _, records in chunks:
                for key, at, length in records:
                    self._places.put(key, (segment, begin + at, length))
        if not walk.readable:
            self._unscanned.add(segment)
        self.gaps = self.gaps or walk.gaps
        if not walk.whole:
            log.warning("segment of small contents is damaged or torn", extra={"path": path_of(segment), "bytes": size})
        return walk.whole

    def __contains__(self, block: BlockId) -> bool:
        if block == EMPTY or block in self._queue:
            return True
        return self._places.is_readable(bytes.fromhex(block))

    @property
    def losses(self) -> int:
        """Contents that were here and were found corrupt or unreadable, since the start."""
        return self._places.losses

    def keep(self, block: BlockId, content: bytes) -> None:
        """Hold `content`, which the caller knows to be the block's. Idempotent; never waits, never
        fails."""
        if self.hold(block):
            return
        if self._queue_bytes + len(content) > QUEUE_BYTES_MAX:
            self.dropped += 1
            log.error("small content dropped", extra={"block": block, "queued_bytes": self._queue_bytes})
            return
        self._queue[block] = content
        self._queue_bytes += len(content)
        self._wake.set()
        if self._queue_bytes >= BATCH_BYTES:
            self._full.set()

    def hold(self, block: BlockId) -> bool:
        """Mark the content, so that a sweep that is prepared or in progress keeps it. Returns
        whether it is here."""
        if block == EMPTY or block in self._queue:
            return True
        place = self._places.get(key := bytes.fromhex(block))
        if place is not None and self._marks is not None:
            self._marks.add(place)
        return self._places.is_readable(key)

    async def keep_surely(self, block: BlockId, content: bytes) -> None:
        """As `keep`, but wait until there is room. Raises DiskFailed, Exhausted."""
        for _ in range(KEEP_TRIES):
            if block in self or self._queue_bytes + len(content) <= QUEUE_BYTES_MAX:
                return self.keep(block, content)
            await self.flush()
        raise Exhausted(
            f"there is no room for small contents: {self._queue_bytes:,} bytes of others are waiting for the disk"
        )

    async def room(self) -> None:
        """Wait until half of the queue is free, but not for a disk that fails or stands still."""
        while self._queue_bytes > QUEUE_BYTES_MAX // 2 and self._follows:
            self._tried.clear()
            try:
                async with asyncio.timeout(STALL_S):
                    await self._tried.wait()
            except TimeoutError:
                self._follows = False
                log.error("small contents: the disk has stalled", extra={"queued_bytes": self._queue_bytes})

    def check_room(self) -> None:
        """Raises Exhausted when the disk is so far behind that no new small file should be begun
        here."""
        if self._queue_bytes > QUEUE_BYTES_MAX // 2:
            raise Exhausted(
                f"{self._queue_bytes:,} bytes of small files are waiting for the disk (at most "
                f"{QUEUE_BYTES_MAX // 2:,}); look for a full or failing disk on this node"
            )

    async def get(self, block: BlockId) -> bytes | None:
        """The content, or None when it is missing, unreadable, or not what its name says."""
        if block == EMPTY:
            return b""
        key = bytes.fromhex(block)
        while block not in self._queue:
            place = self._places.get(key)
            if place is None:
                return None
            content, problem = await self._read(block, place)
            if content is not None:
                self._places.was_read(key, place)
                return content
            if self._places.get(key) == place and not self._places.fall_back(key, place):
                log.error("small content cannot be read", extra={"block": block, "place": place, "problem": problem})
                if problem == _CORRUPT:
                    self._places.lose(key)
                else:
                    self._places.cannot_read(key)
                return None
        return self._queue[block]

    async def _read(self, block: BlockId, place: Place) -> tuple[bytes | None, str]:
        """The content, or None and the reason."""
        try:
            content = await self._readers.read(*place)
        except (DiskFailed, NotFound) as error:
            return None, str(error)
        return (content, "") if block_id(content) == block else (None, _CORRUPT)

    async def flush(self) -> None:
        """Write and sync everything kept so far, except what `losses` counts. Raises DiskFailed."""
        async with self._flushing:
            self._check_open()
            doubted = sorted(self._doubted)
            whole = set()
            for segment in doubted:
                if await self._write_elsewhere(segment):
                    whole.add(segment)
                    if segment in self._hollow:
                        # Otherwise a disk that goes on failing would fill up with one copy after
                        # another.
                        await self._let_go(segment)
            left = len(self._queue)  # contents that come meanwhile must not keep this from ending
            while left > 0 and self._queue:
                left -= await self._write_batch()
            async with self._writing:
                self._check_open()
                if self._file is not None:
                    await self._sync(self._file)
            if more := self._doubted.difference(doubted):
                # A segment became full meanwhile, and its sync failed.
                raise DiskFailed(f"{path_of(min(more))} could not be synced")
            for segment in doubted:
                if await self._places.went_back(segment):
                    raise DiskFailed(f"{path_of(segment)}: the new copy of its contents was found damaged")
                if segment in whole and segment in self._doubted and not self._places.unread_in(segment):
                    await self._let_go(segment)
                # The segment's file may stay, because what was synced there may be readable later.
                self._doubted.discard(segment)
                self._hollow.discard(segment)
                log.info("small contents rewritten", extra={"path": path_of(segment)})

    async def _sync(self, file: File) -> None:
        try:
            await file.sync()
            self._synced = True
        except BaseException:  # a cancelled caller does not learn how the sync ended
            self._doubted.add(self._segment)
            if not self._synced:
                self._hollow.add(self._segment)
            raise

    async def _write_elsewhere(self, segment: int) -> bool:
        """Write all contents of a doubted segment again. Returns False when some could not be
        read."""
        await self.write_no_more_to(segment)
        size = (await self._sizes()).get(segment)
        if size is None:
            return True  # its removal was interrupted
        return await self._move(segment, size, None) and segment not in self._unscanned

    def _check_open(self) -> None:
        if self._closed:  # a node that stops does not wait for a disk for ever
            raise DiskFailed("no more small contents are written: the node is stopping")

    async def close(self) -> None:
        """Write what is queued, sync it, and close all files. Raises DiskFailed."""
        self._closing.set()
        self._wake.set()
        self._full.set()
        try:
            if self._task is not None:
                await self._task  # it ends by itself: a batch in progress is never torn
                self._task = None
            if not self._closed:
                await self.flush()
        finally:
            self._closed = True
            await self._readers.close()
            if self._file is not None:
                await self._file.close()
                self._file = None

    # -- writing behind ----------------------------------------------------------------------------

    async def _write_behind(self) -> None:
        while not self._closing.is_set():
            await self._wake.wait()
            self._wake.clear()
            try:
                while self._queue and not self._closing.is_set():
                    await self._gather()
                    await self._write_batch()
            except IdunnoError as error:
                log.error("small contents not written", extra={"waiting": len(self._queue), "error": str(error)})
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_S):
                        await self._closing.wait()
                self._wake.set()

    async def _gather(self) -> None:
        """Wait until there is a batch, or until the oldest queued content has waited GATHER_S."""
        if self._queue_bytes < BATCH_BYTES and not self._closing.is_set():
            self._full.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(GATHER_S):
                    await self._full.wait()

    async def _write_batch(self) -> int:
        """Write some of the queued contents, the oldest first. Returns how many."""
        async with self._writing:
            if not self._queue:
                return 0
            try:
                written = await self._write_records()
                self._follows = True
                return written
            except IdunnoError:
                self._follows = False
                raise
            finally:
                self._tried.set()

    async def _write_records(self) -> int:
        self._check_open()
        if self._file is None or self._end >= self.segment_bytes or self._segment in self._doubted:
            file = await self._begin_another()
        else:
            file = self._file
        records: list[Buffer] = []
        places: dict[BlockId, Place] = {}
        at = self._end
        for block, content in self._queue.items():
            records += [head_of(block, content), content]
            places[block] = (self._segment, at + HEAD_BYTES, len(content))
            at += HEAD_BYTES + len(content)
            if at - self._end >= BATCH_BYTES or len(places) >= SLICE:
                break
        await file.write(self._end, records)
        self._end = at
        for block, place in places.items():
            self._places.put(bytes.fromhex(block), place)
            self._unqueue(block)
        return len(places)

    def _unqueue(self, block: BlockId) -> None:
        self._queue_bytes -= len(self._queue.pop(block, b""))

    async def _begin_another(self) -> File:
        full = self._file
        if full is not None and self._segment not in self._doubted:
            await self._sync(full)
        file = await self._begin(self._segment + 1)
        if full is not None:
            await full.close()
        return file

    async def _begin(self, segment: int) -> File:
        file = await self._disk.open(path_of(segment), create=True)
        try:
            await file.truncate(0)  # an earlier try to begin it may have failed
            await file.write(0, [SEGMENT_MAGIC])
            await self._disk.sync_directory("small")
        except BaseException:
            await file.close()
            raise
        self._file, self._segment, self._end, self._synced = file, segment, len(SEGMENT_MAGIC), False
        return file

    # -- reading all again (scrub.py) --------------------------------------------------------------

    async def written(self) -> dict[int, int]:
        """The segments, and how many bytes of each were written by now. Raises DiskFailed."""
        sizes = await self._sizes()
        if self._segment in sizes:
            sizes[self._segment] = min(sizes[self._segment], self._end)
        return sizes

    def walk(self, segment: int, size: int) -> Walk:
        return Walk(self._disk, path_of(segment), size, self._offload, direct=True)

    async def write_no_more_to(self, segment: int) -> None:
        """Raises DiskFailed."""
        async with self._writing:
            if segment == self._segment and self._file is not None:
                await self._begin_another()

    async def renew(self, segment: int, sound: Marks) -> None:
        """Rewrite what a damaged segment should contain and its `sound` records do not include.

        That works as far as the contents can be read at all: the system may have them in memory, or
        they lie where a start would not look for them. The rest counts as missing.

        Raises DiskFailed.
        """
        renewed = 0
        failed: set[int] = set()
        for number, key in enumerate(self._places.keys(), 1):
            place = self._places.get(key)
            if place is not None and place[0] == segment and place not in sound and self._places.is_readable(key):
                content = await self._try(key, place, failed)
                if content is not None:
                    self._rewrite(BlockId(key.hex()), content)
                    renewed += 1
            if number % SLICE == 0:
                await self._write_much()
        await self.flush()
        if renewed:
            log.warning("small contents rewritten", extra={"path": path_of(segment), "count": renewed})

    async def _try(self, key: bytes, place: Place, failed: set[int]) -> bytes | None:
        """Read a content that is not among the good records of its segment, unless it lies in a
        page that `failed`."""
        page = place[1] // PAGE_BYTES
        if page not in failed and len(failed) < FAILED_PAGES_MAX:
            content = await self.get(BlockId(key.hex()))
            if content is not None:
                return content
        if self._places.get(key) == place:  # otherwise it was corrupt, and is forgotten
            failed.add(page)
            self._places.cannot_read(key)
        return None

    # -- sweeping ----------------------------------------------------------------------------------

    def mark(self) -> None:
        """Begin to mark: a sweep keeps what is held from now on. Marks that no sweep has used are
        forgotten."""
        self._marks = Marks(self._segment, HEAD_BYTES)

    @contextlib.contextmanager
    def pinned(self) -> Iterator[None]:
        """Within this context no sweep begins. Readers need that for what an older state of the
        state machine refers to."""
        self._pins += 1
        try:
            yield
        finally:
            self._pins -= 1

    async def sweep(self) -> None:
        """Remove what was not held since `mark`, because nothing refers to it.

        Only segments that are worth it are swept. The sweep pauses as long as it works, because
        others need the disk, too.

        What cannot be done now is tried again with the next marks.
        """
        marks, loop = self._marks, asyncio.get_running_loop()
        end_s = loop.time() + SWEEP_S
        if marks is None or self._pins:
            return
        try:
            for segment, size in await self._worth(marks):
                if self._pins or self._queue_bytes > QUEUE_BYTES_MAX // 4 or loop.time() > end_s:
                    # A reader needs unmarked contents, the disk is too slow, or the next snapshot
                    # waits.
                    break
                if marks.live_bytes[segment] >= (await self._disk.space()).free_bytes:
                    continue  # it would fill the disk before it frees anything
                began_s = loop.time()
                try:
                    await self._sweep_segment(segment, size, marks)
                except (DiskFailed, NotFound) as error:
                    self._stubborn.add(segment)
                    log.warning("small contents not swept", extra={"path": path_of(segment), "error": str(error)})
                await asyncio.sleep(loop.time() - began_s)
        except DiskFailed as error:
            log.warning("small contents not swept", extra={"path": "small", "error": str(error)})
        finally:
            if self._marks is marks:
                self._marks = None

    async def _worth(self, marks: Marks) -> list[tuple[int, int]]:
        """Numbers and sizes of the segments to be swept.

        Those that free the most come first. Those that could not be swept before come last, so that
        they hold up no others.
        """
        sizes = await self._sizes()
        share = {
            segment: marks.live_bytes[segment] / max(1, size)
            for segment, size in sizes.items()
            if segment < marks.before and segment not in self._doubted and segment not in self._unscanned
        }
        first = sorted(share, key=lambda segment: (segment in self._stubborn, share[segment], segment))
        most = max(self.live_share_max, CRAMPED_SHARE if (await self._disk.space()).is_cramped else 0.0)
        return [(segment, sizes[segment]) for segment in first if share[segment] <= most]

    async def _sizes(self) -> dict[int, int]:
        """Bytes of each segment."""
        entries = [(*entry.name.partition("."), entry.size) for entry in await self._disk.list("small")]
        return {int(number): size for number, _, rest, size in entries if rest == "seg" and number.isdecimal()}

    async def _sweep_segment(self, segment: int, size: int, marks: Marks) -> None:
        try:
            if not await self._move(segment, size, marks):
                raise DiskFailed("some contents that are still in use cannot be read")
            await self.flush()
        except BaseException:
            # The contents are durable where they were, and that file stays. If they stayed in the
            # queue, no flush could succeed on a full disk.
            for key in self._places.stay(segment):
                self._unqueue(BlockId(key.hex()))
            raise
        if await self._places.went_back(segment) or self._places.unread_in(segment):
            raise DiskFailed("the new copy of its contents was found damaged")
        await self._let_go(segment)
        log.info(
            "small contents swept",
            extra={"path": path_of(segment), "bytes": size, "kept_bytes": marks.live_bytes[segment]},
        )

    async def _let_go(self, segment: int) -> None:
        self._places.drop(segment)
        with contextlib.suppress(NotFound):  # a removal that was interrupted
            await self._disk.remove(path_of(segment))
        for among in (self._doubted, self._hollow, self._stubborn):
            among.discard(segment)
        await self._readers.forget(segment)

    async def _move(self, segment: int, size: int, marks: Marks | None) -> bool:
        """Write a segment's marked contents again (of a doubted one all), and forget the others.

        Returns False when some could not be read: they stay where they are.
        """
        walk = Walk(self._disk, path_of(segment), size, self._offload)
        async with contextlib.aclosing(walk.chunks()) as chunks:
            async for begin, data, records in chunks:
                for first in range(0, len(records), SLICE):
                    for key, at, length in records[first : first + SLICE]:
                        place = (segment, begin + at, length)
                        if self._places.get(key) != place:
                            continue
                        if marks is None or place in marks:
                            self._places.leave(key, place)
                            self._rewrite(BlockId(key.hex()), data[at : at + length])
                        else:
                            self._places.forget(key)
                    await self._write_much()
        return walk.whole or await self._move_rest(segment, marks)

    async def _move_rest(self, segment: int, marks: Marks | None) -> bool:
        """The same for contents that are not among the good records: one by one, as long as that
        succeeds."""
        left: list[str] = []
        failed: set[int] = set()
        for number, key in enumerate(self._places.keys(), 1):
            place = self._places.get(key)
            if place is not None and place[0] == segment and not self._places.was_left(key, segment):
                if marks is not None and place not in marks:
                    self._places.forget(key)
                    continue
                if key.hex() in self._queue:
                    # It was kept again: the new copy counts, whatever happens to this segment.
                    continue
                content = await self._try(key, place, failed)
                # Perhaps another place, or none when the content was corrupt and was kept again.
                now = self._places.get(key)
                if content is not None and now is not None:
                    self._places.leave(key, now)
                    self._rewrite(BlockId(key.hex()), content)
                elif now == place:
                    left.append(key.hex())
            if number % SLICE == 0:
                await self._write_much()
        if left:
            log.error(
                "small contents cannot be read", extra={"path": path_of(segment), "count": len(left), "first": left[0]}
            )
        return not left

    async def _write_much(self) -> None:
        while self._queue_bytes > BATCH_BYTES or len(self._queue) > SLICE:
            await self._write_batch()
        await asyncio.sleep(0)

    def _rewrite(self, block: BlockId, content: bytes) -> None:
        if block not in self._queue:  # an earlier sweep that failed may have queued it
            self._queue[block] = content
            self._queue_bytes += len(content)
