# The durable log and hard state of one node, through `Disk`.
#
# Rule 1: files are only appended to. An entry whose index is not new replaces that one and all
#         after it. The write that needs this truncation also makes it durable, so there is no
#         moment in which neither suffix is there.
# Rule 2: `stage` changes memory, and `flush` the disk: one write and one sync for everything that
#         was staged (group commit), with the hard state first. Only what was flushed may be
#         promised. A flush that failed may be tried again. It writes the same bytes to the same
#         place, so an error of a sync is never forgotten.
# Rule 3: opening validates every byte that was ever synced. What a crash tore (Rule 3 of
#         log_records.py) is cut. Anything else that is not as it was written is Corrupt, with file,
#         offset and next step.
# Rule 4: recent payloads are kept in memory up to a bound. Older ones are read when a follower is
#         far behind.
# Rule 5: what a snapshot covers is removed in whole segments, oldest first. A log that ends before
#         the snapshot, or differs from it there, gives way to it: at once when a snapshot is
#         installed (`reset`), otherwise at opening.
# Rule 6: a reserve is kept beside the log (disk_reserve.py). When the disk is full, the next
#         segments and hard states take its place, and so do the files that a start writes. So
#         deletes are still written, and leaders are still elected. `short` says whether a segment
#         took some of it. Snapshots have space of their own.
# Rule 7: the first write to space that was only reserved also changes the file's extents, and that
#         change is synced with it. It costs more than the records themselves. So small writes go
#         where an earlier write has left zeros.
from __future__ import annotations

import contextlib
import logging
from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Sequence
from typing import Final

from idunno.base.disk import Buffer, Disk, File
from idunno.base.errors import Conflict, Corrupt, DiskFailed, NotFound
from idunno.base.ids import Index, Term
from idunno.consensus.core.config import RaftConfig
from idunno.consensus.core.events import HardState
from idunno.consensus.core.messages import PAYLOAD_BYTES_MAX, Entry
from idunno.consensus.core.voters import Voters
from idunno.consensus.storage.disk_reserve import RESERVE_PATH, Reserve
from idunno.consensus.storage.log_records import (
    FLUSH_BYTES_MAX,
    RECORD_BYTES_MAX,
    RECORD_HEADER_BYTES,
    REJOIN,
    SEGMENT_HEADER_BYTES,
    STATE_BYTES_MAX,
    SegmentHeader,
    decode_record,
    decode_state,
    encode_record,
    encode_segment_header,
    encode_state,
)
from idunno.consensus.storage.log_recovery import Recovered, recover

log = logging.getLogger("idunno.consensus")

DIRECTORY: Final = "log"
STATE_PATH: Final = "log/state"
SEGMENT_BYTES: Final = RaftConfig().segment_bytes
CACHE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Payloads kept in memory: four seconds of a busy cluster (1,000 small files of 4 KiB a second)."""
ZERO_BYTES: Final = 128 * 1024
"""Zeros written after a small append: room for about thirty small files, and still short enough to
sync without a thread."""
RESERVE_SEGMENTS: Final = 2
"""Tens of thousands of deletes fit into one. There is a second, because the first may be full
before the tail that is kept for followers has left the segment before it."""
RESERVE_STATES_BYTES: Final = 1024 * 1024
"""Space for hard states, beside the segments: for sixteen, if another program takes each byte that
is freed."""
_NOTHING: Final = 1 << 63
_ZEROS: Final = memoryview(bytes(ZERO_BYTES))


def segment_path(segment: int) -> str:
    return f"{DIRECTORY}/{segment:08d}.seg"


class Log:
    """The entries after a base with their payloads, and the hard state. Only one flush or `forget`
    may run at a time. `stage` and `cached` may be called at any time."""

    def __init__(self, disk: Disk, hard: HardState, found: Recovered, segment_bytes: int, cache_bytes_max: int) -> None:
        self.hard = hard  # as it is on disk
        self.terms = found.terms  # as found at open; the core keeps them up to date, not this class
        self._disk, self._segment_bytes, self._cache_bytes_max = disk, segment_bytes, cache_bytes_max
        self.named = found.named  # the same holds for these
        self._reserve = Reserve(disk, RESERVE_PATH)
        self._reserve_sizes = [RESERVE_STATES_BYTES + n * segment_bytes for n in range(RESERVE_SEGMENTS, -1, -1)]
        self._keeps_reserve = False
        # segment << 32 | offset of each entry on disk, after the base.
        self._where: array[int] = found.where
        self._base = int(found.terms.base)
        self._first_segment = found.first_segment
        self._segment, self._tail, self._previous = found.segment, found.tail, found.previous
        self._zeroed = found.tail  # up to here the segment's space has been written
        # The header of the next segment may be on the disk: nothing more is written to this one.
        self._ended = False
        # A write failed: records that do not count yet may lie after the tail.
        self._refused = False
        self._file: File | None = None
        # None as entry: the log restarts after that index.
        self._staged: deque[tuple[Index, Entry | None]] = deque()
        self._staged_first = _NOTHING  # the lowest index among them
        self._staged_hard: HardState | None = None
        self._cache: dict[int, bytes] = {}  # contiguous, up to the last entry
        self._cache_first, self._cache_bytes = self._base + len(self._where) + 1, 0

    # -- making and opening ------------------------------------------------------------------------

    @classmethod
    async def create(cls, disk: Disk, first_payload: bytes | None, *, segment_bytes: int = SEGMENT_BYTES) -> None:
        """Make a log with the entry (index 1, term 1, `first_payload`), or an empty one for a node
        that joins (None).

        Raises Conflict if there is one already. A creation that was interrupted is begun again.
        """
        await disk.make_directory(DIRECTORY)
        if await _state(disk) is not None:
            raise Conflict(f"{STATE_PATH} exists: this node already has a log")
        made = cls(disk, HardState(Term(0)), Recovered(), segment_bytes, 0)
        await made._begin_segment(1, 1)
        if first_payload is not None:
            made.stage(Index(1), [Entry(Term(1), first_payload)])
        await made.flush()
        made.hard = HardState(Term(0 if first_payload is None else 1))
        await made.close()  # the state file comes last: it says that the log is whole

    @classmethod
    async def open(
        cls,
        disk: Disk,
        *,
        snapshot: tuple[Index, Term] | None = None,
        segment_bytes: int = SEGMENT_BYTES,
        cache_bytes_max: int = CACHE_BYTES_MAX,
    ) -> Log:
        """Read and validate everything. `snapshot`: index and term of the one that was found beside
        the log.

        Raises NotFound (never created), Corrupt, Incompatible, DiskFailed.
        """
        state = await _state(disk)
        if state is not None:
            # The names that were found, too, may be the last act of a process that was killed.
            await disk.sync_directory(DIRECTORY)
        segments = sorted(e.name for e in await disk.list(DIRECTORY) if e.name.endswith(".seg"))
        if state is None:
            if len(segments) > 1:
                raise Corrupt(f"{STATE_PATH} is missing, but there are {len(segments)} segments; {REJOIN}")
            raise NotFound(
                "this node has no log: it was never initialised, or its set-up was interrupted; run it again"
            )
        hard, end = state
        found = await recover(disk, DIRECTORY, segments)
        if found.terms.last_term > hard.term:
            raise Corrupt(
                f"{STATE_PATH} is of term {hard.term}, but the log reaches term {found.terms.last_term}: "
                f"an old copy was restored; {REJOIN}"
            )
        if found.segment << 32 | found.tail < end:
            raise Corrupt(
                f"{segment_path(found.segment)}: the log ends or is damaged at offset {found.tail}, but was synced up to "
                f"offset {end & 0xFFFFFFFF} of {segment_path(end >> 32)}; {REJOIN}"
            )
        opened = cls(disk, hard, found, segment_bytes, cache_bytes_max)
        await opened._reserve.find()
        await opened._reconcile(*(snapshot or (Index(0), Term(0))))
        return opened

    async def _reconcile(self, index: Index, term: Term) -> None:
        """Make log and snapshot agree: see Rule 5."""
        terms = self.terms
        if terms.base > index:
            raise Corrupt(
                f"{DIRECTORY} begins after entry {terms.base}, but the snapshot holds {index} entries; {REJOIN}"
            )
        if terms.last < index or (index > terms.base and terms.term(index) != term):
            self.reset(index)
            await self.flush()
            terms.reset(index, term)
            self.named = {}
        elif terms.base == index:
            terms.reset_base_term(term)
        elif terms.base > 0:  # the term of the base is not known, but that of the next entry is
            terms.compact(terms.base + 1)
        if self.hard.term < term:  # the snapshot was synced first; nothing was promised in its term
            await self._save_state(HardState(term))

    def voters(self, first: Voters) -> Voters:
        """The voters that the log names, after the first ones. Those come from the snapshot, or
        else from the node's directory."""
        for index, voters in self.named.items():
            if index > first.index:
                first.append(index, voters)
        return first

    async def close(self) -> None:
        """Close the log. What was flushed is final: damage in it will be noticed, even in the last
        write. Raises DiskFailed."""
        await self._close_file()
        await self._save_state(self.hard)

    async def _save_state(self, hard: HardState) -> None:
        await self.save(STATE_PATH, encode_state(hard, self._segment << 32 | self._tail))
        self.hard = hard

    async def save(self, path: str, data: bytes) -> None:
        """Replace a small file that this node needs to take part, in place of the reserve if need
        be. Raises DiskFailed."""
        await self._reserve.write(len(data), lambda: self._disk.replace(path, data))

    async def _close_file(self) -> None:
        if self._file is not None:
            file, self._file = self._file, None
            await file.close()

    @property
    def size_bytes(self) -> int:
        """What the log takes on disk, without what is reserved and not written yet."""
        return (self._segment - self._first_segment) * self._segment_bytes + self._tail

    @property
    def short(self) -> bool:
        """Whether a segment took the place of some of the reserve and there is no space yet to make
        it whole, or there never was. Then only what frees space should still be written."""
        return self._keeps_reserve and self._reserve.held_bytes <= self._reserve_sizes[1]

    async def keep_reserve(self) -> None:
        """Keep a reserve from now on. Call this now and then, because space may have come back."""
        was_short = self.short
        await self._reserve.hold(*self._reserve_sizes)
        self._keeps_reserve = True
        if self.short and not was_short:
            log.warning("no space for the log's reserve", extra={"held_bytes": self._reserve.held_bytes})

    # -- writing -----------------------------------------------------------------------------------

    def stage(self, first: Index, entries: Sequence[Entry]) -> None:
        """Take in entries for the next flush. They replace whatever stands at `first` and after
        it."""
        # A suffix that is replaced.
        for index in range(first, self._cache_first + len(self._cache)):
            self._cache_bytes -= len(self._cache.pop(index, b""))
        if first < self._cache_first:
            self._cache_first = first
        if first < self._staged_first:
            self._staged_first = first
        for index, entry in enumerate(entries, first):
            size = len(entry.payload)
            assert size <= PAYLOAD_BYTES_MAX
            self._staged.append((Index(index), entry))
            self._cache[index] = entry.payload
            self._cache_bytes += size
        self._evict()

    def reset(self, index: Index) -> None:
        """With the next flush, nothing that was staged or written before counts any more. The log
        goes on after the snapshot of `index`, which is durable."""
        self._staged.append((index, None))
        self._cache, self._cache_first, self._cache_bytes = {}, index + 1, 0
        self._staged_first = _NOTHING

    def stage_hard(self, hard: HardState) -> None:
        self._staged_hard = hard

    async def flush(self) -> None:
        """Make durable what was staged before the call. Raises DiskFailed. Nothing staged is lost
        then, so try again."""
        hard, count = self._staged_hard, len(self._staged)
        if hard is not None:
            await self._save_state(hard)
            if self._staged_hard is hard:
                self._staged_hard = None
        while count:
            if self._staged[0][1] is None:
                await self._reset(self._staged[0][0])
                self._staged.popleft()
                count -= 1
                continue
            buffers, taken, tail, previous, where = self._encode(count)
            if not taken:
                assert self._tail > SEGMENT_HEADER_BYTES, "an entry larger than a segment"
                await self._begin_segment(self._segment + 1, self._base + len(self._where) + 1)
                continue
            file = self._file or await self._open_segment()
            zeros = self._zeros_behind(tail)
            self._refused = True
            await self._append(file, [b"".join(buffers), zeros])
            self._refused = False
            self._tail, self._previous, self._zeroed = tail, previous, max(self._zeroed, tail + len(zeros))
            for index, at in where:
                del self._where[index - 1 - self._base :]
                self._where.append(at)
            for _ in range(taken):
                self._staged.popleft()
            count -= taken
            self._staged_first = self._lowest_staged()
            self._evict()

    async def _append(self, file: File, data: list[Buffer]) -> None:
        """Write after the tail, in place of the reserve if need be. A file system that copies what
        it writes over (ZFS; btrfs after a snapshot of its own) may want new space all the same."""
        size = sum(map(len, data))
        await self._reserve.write(size, lambda: file.write(self._tail, data, sync=True))

    def _zeros_behind(self, end: int) -> memoryview:
        """The zeros that a small write up to `end` adds, if it goes past what was written before:
        see Rule 7."""
        if end <= self._zeroed or end - self._tail > ZERO_BYTES // 2:
            return _ZEROS[:0]
        return _ZEROS[: min(ZERO_BYTES, self._segment_bytes - end)]

    def _lowest_staged(self) -> int:
        lowest = _NOTHING
        for index, entry in self._staged:
            lowest = min(lowest, index) if entry is not None else _NOTHING
        return lowest

    def _encode(self, count: int) -> tuple[list[bytes], int, int, int, list[tuple[int, int]]]:
        """Encode as much of the first `count` staged entries as fits this segment and one write."""
        buffers: list[bytes] = []
        where: list[tuple[int, int]] = []
        at, previous = self._tail, self._previous
        for index, entry in self._staged:
            if entry is None or self._ended:
                break
            size = RECORD_HEADER_BYTES + len(entry.payload)
            if (
                len(where) == count
                or at + size > self._segment_bytes
                or (where and at + size > self._tail + FLUSH_BYTES_MAX)
            ):
                break
            header, previous = encode_record(self._segment, at, previous, self._tail, index, entry.term, entry.payload)
            buffers += (header, entry.payload)
            where.append((index, self._segment << 32 | at))
            at += size
        return buffers, len(where), at, previous, where

    async def _open_segment(self) -> File:
        self._file = await self._disk.open(segment_path(self._segment))
        return self._file

    async def _reset(self, index: Index) -> None:
        await self._begin_segment(self._segment + 1, index + 1, reset=True)
        self._where, self._base = array("Q"), int(index)
        await self._remove_segments(self._segment)

    async def _remove_segments(self, before: int) -> None:
        """Remove the oldest first, so that a crash leaves segments in a row. They do not count any
        more. What the disk refuses to remove is removed with the next ones."""
        try:
            while self._first_segment < before:
                # An earlier attempt removed it, and was interrupted.
                with contextlib.suppress(NotFound):
                    await self._disk.remove(segment_path(self._first_segment))
                self._first_segment += 1
            await self._disk.sync_directory(DIRECTORY)
        except DiskFailed as error:
            log.warning("segments of the log not removed", extra={"before": before, "problem": str(error)})

    async def roll(self) -> None:
        """Begin a segment, if the present one holds anything. The next snapshot can then cover all
        of the present one.

        This is not done when space is short, because snapshots are frequent then, and each would
        take a segment. Nor is it done after a write that failed: what that write left would be
        found at the next start, and would not be what the new segment says that it follows. Raises
        DiskFailed.
        """
        if self._tail > SEGMENT_HEADER_BYTES and not self.short and not self._refused:
            await self._make_segment(self._segment + 1, self._base + len(self._where) + 1, reset=False)

    async def forget(self, index: Index) -> Index:
        """Remove the segments that hold nothing after `index`, which a durable snapshot covers.
        Returns the new base."""
        at = max(0, min(index - self._base, len(self._where)))
        keep = self._where[at] >> 32 if at < len(self._where) else self._segment
        if keep > self._first_segment:
            gone = bisect_left(self._where, keep << 32)
            del self._where[:gone]
            self._base += gone
            await self._remove_segments(keep)
        if self._keeps_reserve:
            await self.keep_reserve()  # before other programs take what was freed
        return Index(self._base)

    async def _begin_segment(self, segment: int, first: int, *, reset: bool = False) -> None:
        """Reserve the next file, durably, before anything in it is promised. It takes the place of
        the reserve if need be."""
        await self._reserve.write(self._segment_bytes, lambda: self._make_segment(segment, first, reset=reset))

    async def _make_segment(self, segment: int, first: int, *, reset: bool) -> None:
        file = await self._disk.open(segment_path(segment), create=True)
        try:
            await file.truncate(0)  # removes what an interrupted attempt left
            await file.allocate(self._segment_bytes)
            await file.sync()
            await self._disk.sync_directory(DIRECTORY)
            # The header comes last, because it says that the segment before is whole. If this write
            # fails, it is unknown whether the header is there.
            self._ended = True
            header = SegmentHeader(segment, Index(first), self._previous, reset)
            await file.write(0, [encode_segment_header(header)], sync=True)
        except DiskFailed:
            with contextlib.suppress(DiskFailed):
                await file.truncate(0)  # frees what the file got of a disk that is too full
            await file.close()
            raise
        await self._close_file()
        self._file, self._segment, self._ended = file, segment, False
        self._tail = self._zeroed = SEGMENT_HEADER_BYTES

    # -- reading -----------------------------------------------------------------------------------

    def cached(self, first: int, last: int) -> list[bytes] | None:
        """The payloads of first..last if all are in memory."""
        if first < self._cache_first or last >= self._cache_first + len(self._cache):
            return None
        return [self._cache[index] for index in range(first, last + 1)]

    async def read(self, first: int, last: int) -> list[bytes]:
        """The payloads of first..last, from memory or disk. The caller bounds the bytes.

        May be called during a flush. Raises Corrupt, and NotFound if the log was cut in the
        meantime.
        """
        payloads: list[bytes] = []
        index = first
        while index <= last:
            if index <= self._base:
                raise NotFound(f"entry {index} is no longer in the log: a snapshot has replaced it")
            if index >= self._cache_first + len(self._cache):
                raise NotFound(f"entry {index} is not in the log, or no longer")
            if index >= self._cache_first:
                payloads.append(self._cache[index])
                index += 1
                continue
            run = self._run(index, last)
            payloads += await self._read_run(index, run)
            index += len(run)
        return payloads

    def _run(self, first: int, last: int) -> list[int]:
        """The places of the entries from `first` that are not in memory and lie in one segment, at
        most a record or 1 MiB long."""
        run = [self._where[first - 1 - self._base]]
        for index in range(first + 1, min(last, self._cache_first - 1) + 1):
            at = self._where[index - 1 - self._base]
            if at >> 32 != run[0] >> 32 or at - run[0] > 2 * RECORD_BYTES_MAX:
                break
            run.append(at)
        return run

    async def _read_run(self, first: int, run: list[int]) -> list[bytes]:
        segment, start = run[0] >> 32, run[0] & 0xFFFFFFFF
        length = (run[-1] & 0xFFFFFFFF) - start + RECORD_HEADER_BYTES + self.terms.size(first + len(run) - 1)
        file = await self._disk.open(segment_path(segment))
        try:
            data = await file.read(start, length)
        finally:
            await file.close()
        payloads: list[bytes] = []
        for index, at in enumerate(run, first):
            offset = at & 0xFFFFFFFF
            record = decode_record(data, offset - start, segment, offset)
            if record is None or record.index != index:
                raise Corrupt(f"{segment_path(segment)}: entry {index} at offset {offset} is damaged; {REJOIN}")
            payloads.append(record.payload)
        return payloads

    def _evict(self) -> None:
        """Drop the oldest payloads first. What is not on disk yet stays."""
        if self._cache_bytes <= self._cache_bytes_max:
            return
        keep = min(self._staged_first, self._cache_first + len(self._cache))
        while self._cache_bytes > self._cache_bytes_max and self._cache_first < keep:
            self._cache_bytes -= len(self._cache.pop(self._cache_first))
            self._cache_first += 1


async def _state(disk: Disk) -> tuple[HardState, int] | None:
    try:
        data = await disk.read_all(STATE_PATH, bytes_max=STATE_BYTES_MAX)
    except NotFound:
        return None
    return decode_state(data, STATE_PATH)
