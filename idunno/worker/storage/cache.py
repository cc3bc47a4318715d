# The worker's LRU cache of files from SDFS: model files and job inputs.
#
# Rule 1: an entry is identified by its content. Equal files are one entry, which is fetched once,
#         even when several tasks need it at the same moment.
# Rule 2: an entry in use is pinned and stays. When the cache is full the others are evicted. A
#         request that finds no room waits for pins to be released, for ROOM_S at most.
# Rule 3: nothing here outlives the process. After a start files are fetched again, usually from the
#         node's own blocks. So nothing has to be synced, and nobody can read a torn file.
# Rule 4: an entry has a folder of its own. Folders are numbered and used again, because a Disk
#         cannot remove directories.
# Rule 5: a job's input is a sparse file, which gets the blocks that its tasks need. An input that
#         does not fit has an entry for each stretch of it, and a single one while it is planned.
# Rule 6: an entry goes when it has not been pinned for UNUSED_S, unless it is wanted: it has the
#         files of a model that the worker holds.
from __future__ import annotations

import asyncio
import hashlib
import heapq
import logging
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate, count, groupby
from typing import Final

import msgspec

from idunno.base import tasks
from idunno.base.disk import Buffer, Disk, File, opened
from idunno.base.errors import Corrupt, Exhausted, IdunnoError, NotFound
from idunno.base.ids import BlockId, check_file_name
from idunno.base.tasks import outcome_of
from idunno.base.times import slow_link_s
from idunno.coordinator.state_machine.schema.records import Block
from idunno.sdfs.client.file_client import FileClient

log = logging.getLogger("idunno.worker")

FOLDER: Final = "cache"
BYTES_MAX: Final = 4 * 1024**3
FETCH_S: Final = 120.0
"""Timeout for fetching a small file, which may wait for elections. The size adds to it."""
ROOM_S: Final = 60.0
"""How long a request waits for others to release their pins."""
UNUSED_S: Final = 60.0
"""Long enough for the next task or job on an input, and for a quick rollback."""
READ_AHEAD: Final = 256 * 1024
"""Readers buffer what follows their bytes, and may use it for the next task."""


class Part(msgspec.Struct, frozen=True):
    """A file of an entry. `path`: within the entry's folder; `name`: in SDFS, for messages."""

    path: str
    name: str
    size: int
    blocks: tuple[Block, ...]


class _Entry(msgspec.Struct, eq=False):
    key: str
    folder: str
    parts: tuple[Part, ...]
    size: int
    pins: int = 0
    used_s: float = 0.0  # when it was last released, or ceased to be wanted
    reserved: bool = False  # its size is counted in `bytes_used`
    fetch: asyncio.Task[None] | None = None
    paths: list[str] = msgspec.field(default_factory=list)  # files on disk
    # Only for a job's input:
    is_input: bool = False
    missing: set[int] = msgspec.field(default_factory=set)  # blocks, by position
    filling: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)
    is_transient: bool = False  # it is larger than the cache or no longer stored, and goes with its last pin

    @property
    def is_evictable(self) -> bool:
        return self.pins == 0 and self.fetch is None


class Pin:
    """An entry in use. `folder` and `path`, its first file, are on the node's Disk. Release it
    exactly once."""

    def __init__(self, cache: Cache, entry: _Entry) -> None:
        self._cache, self._entry = cache, entry
        self.folder, self.path = entry.folder, f"{entry.folder}/{entry.parts[0].path}"

    def release(self) -> None:
        self._cache._release(self._entry)


class Cache:
    """Call `await open()` first. Call all methods from the event loop."""

    def __init__(self, disk: Disk, files: FileClient, *, bytes_max: int = BYTES_MAX) -> None:
        self._disk, self._files, self._bytes_max = disk, files, bytes_max
        self._entries: dict[str, _Entry] = {}  # least recently used first
        self._free_numbers: list[int] = []
        self._folder_count, self._input_numbers = 0, count()
        self._space_freed = asyncio.Event()  # set whenever there may be more room
        self._cleanups = tasks.Tasks(lambda name, error: log.error("cache cleanup failed", exc_info=error))
        self._wanted = Counter[str]()
        self._sweep_timer: asyncio.TimerHandle | None = None
        self.bytes_used = 0
        self._bytes_listed = 0  # of all entries, also those that wait for room

    async def open(self) -> None:
        """Remove what an earlier process left. Raises DiskFailed."""
        await self._disk.make_directory(FOLDER)
        await self._clear(FOLDER)

    async def close(self) -> None:
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()
        await tasks.end(*(entry.fetch for entry in self._entries.values()))
        await self._cleanups.end()

    async def pin(self, parts: Sequence[Part]) -> Pin:
        """Put the files of `parts` together in one folder, and keep them until the pin is released.

        Raises InvalidArgument for a part's path that leaves the folder, Exhausted when there is no
        room, and what the file store raises.
        """
        key = _key(parts)
        return await self._pin(key, lambda folder: _Entry(key, folder, tuple(parts), sum(part.size for part in parts)))

    async def pin_input(self, part: Part, ranges: Sequence[tuple[int, int]] | None, *, is_plan: bool) -> Pin:
        """As `pin`, for these byte ranges of a job's input; None: all. The first one is the task's
        own. Processes keep inputs open by path, so no other file ever gets this one's."""
        starts = list(accumulate((block.size for block in part.blocks), initial=0))
        wanted = [
            i
            for i in range(len(part.blocks))
            if ranges is None or any(start < starts[i + 1] and starts[i] < end + READ_AHEAD for start, end in ranges)
        ]
        key, size, stretch = _key([part]), part.size, self._bytes_max // 4
        if size > self._bytes_max and ranges is not None and not is_plan:
            key = f"{key} {ranges[0][0] // stretch}"
            size = stretch + sum(part.blocks[i].size for i in wanted)
        is_transient = is_plan and size > self._bytes_max

        def new_entry(folder: str) -> _Entry:
            file = msgspec.structs.replace(part, path=f"{next(self._input_numbers)}-{part.path}")
            missing = set(range(len(part.blocks)))
            return _Entry(
                key,
                folder,
                (file,),
                0 if is_transient else size,
                is_input=True,
                missing=missing,
                is_transient=is_transient,
            )

        pin = await self._pin(key, new_entry)
        try:
            if not pin._entry.missing.isdisjoint(wanted):
                async with pin._entry.filling:
                    await self._fill_blocks(pin, [i for i in wanted if i in pin._entry.missing], starts)
        except BaseException:
            pin.release()
            raise
        return pin

    async def _fill_blocks(self, pin: Pin, positions: Sequence[int], starts: Sequence[int]) -> None:
        entry, part = pin._entry, pin._entry.parts[0]
        async with opened(self._disk, pin.path) as file:
            for _, pairs in groupby(enumerate(positions), lambda pair: pair[1] - pair[0]):
                run = [position for _, position in pairs]
                first, last = run[0], run[-1] + 1
                piece = Part(part.path, part.name, starts[last] - starts[first], part.blocks[first:last])
                await self._fill(file, piece, starts[first])
                entry.missing.difference_update(run)

    async def _pin(self, key: str, new_entry: Callable[[str], _Entry]) -> Pin:
        entry = self._entries.pop(key, None)
        if entry is None:
            entry = new_entry(f"{FOLDER}/{self._next_folder_number()}")
            entry.fetch = asyncio.create_task(self._fetch(entry), name=f"fetch {entry.parts[0].name}")
            self._bytes_listed += entry.size
        self._entries[key] = entry
        entry.pins += 1
        try:
            if entry.fetch is not None:
                # A caller that is cancelled must not cancel the fetch for the others.
                await outcome_of(entry.fetch)
        except BaseException:
            self._release(entry)
            raise
        return Pin(self, entry)

    async def prefetch(self, parts: Sequence[Part]) -> None:
        """Fetch the files if they fit without evicting others, and leave them unpinned."""
        if self._bytes_listed + sum(part.size for part in parts) > self._bytes_max:
            return
        (await self.pin(parts)).release()

    def want(self, parts: Sequence[Part]) -> Callable[[], None]:
        """Until the result is called, these files are evicted only for room, and last. Raises
        InvalidArgument."""
        key = _key(parts)
        self._wanted[key] += 1

        def give_up() -> None:
            self._wanted[key] -= 1
            if self._wanted[key] <= 0:
                del self._wanted[key]
            if key in self._entries:
                self._expire_later(self._entries[key])

        return give_up

    def drop_inputs(self, freed: Iterable[BlockId]) -> None:
        """Evict the inputs that have one of these blocks, which no job needs any more."""
        blocks = set(freed)
        for entry in list(self._entries.values()):
            if entry.is_input and any(block.block in blocks for block in entry.parts[0].blocks):
                entry.is_transient = True
                if entry.is_evictable:
                    self._evict(entry)

    # -- inside ------------------------------------------------------------------------------------

    def _release(self, entry: _Entry) -> None:
        if entry.pins < 1:
            raise AssertionError(f"{entry.folder} was released more often than pinned")
        entry.pins -= 1
        if entry.pins == 0 and entry.fetch is not None and not entry.fetch.done():
            entry.fetch.cancel()  # nobody waits for it any longer; it cleans up after itself
            self._unlist(entry)
        elif entry.pins == 0 and entry.is_transient and self._entries.get(entry.key) is entry:
            self._evict(entry)
        self._space_freed.set()
        self._expire_later(entry)

    def _expire_later(self, entry: _Entry) -> None:
        loop = asyncio.get_running_loop()
        entry.used_s = loop.time()
        if self._sweep_timer is None:
            self._sweep_timer = loop.call_later(UNUSED_S, self._sweep)

    def _sweep(self) -> None:
        loop, self._sweep_timer = asyncio.get_running_loop(), None
        unused = [one for one in self._entries.values() if one.is_evictable and one.key not in self._wanted]
        for entry in sorted(unused, key=lambda one: one.used_s):
            if (left_s := entry.used_s + UNUSED_S - loop.time()) > 0:
                self._sweep_timer = loop.call_later(left_s, self._sweep)
                return
            self._evict(entry)

    async def _fetch(self, entry: _Entry) -> None:
        timeout_s = FETCH_S + slow_link_s(entry.size)
        try:
            await self._make_room(entry)
            await self._disk.make_directory(entry.folder)
            async with asyncio.timeout(timeout_s):
                for part in entry.parts:
                    await self._fetch_part(entry, part)
        except BaseException as error:
            self._evict(entry)
            if isinstance(error, TimeoutError):
                what = ", ".join(part.name for part in entry.parts[:3])
                raise Exhausted(f"{what}: not fetched within {timeout_s:g} s ({entry.size} bytes)") from None
            raise
        entry.fetch = None

    async def _fetch_part(self, entry: _Entry, part: Part) -> None:
        path = f"{entry.folder}/{part.path}"
        if "/" in part.path:
            await self._disk.make_directory(path.rpartition("/")[0])
        async with opened(self._disk, path, create=True) as file:
            entry.paths.append(path)
            await file.truncate(0)
            await (file.truncate(part.size) if entry.missing else self._fill(file, part))

    async def _fill(self, file: File, part: Part, start: int = 0) -> None:
        end = 0

        async def write(offset: int, data: Buffer) -> None:
            nonlocal end
            end = offset + len(data)
            if end > part.size:
                raise Corrupt(f"{part.name} has more than its {part.size} bytes")
            await file.write(start + offset, [data])

        await self._files.fetch(part.blocks, write, what=part.name, timeout_s=FETCH_S + slow_link_s(part.size))
        if end != part.size:
            raise Corrupt(f"{part.name} has {end} bytes, not {part.size}")

    async def _make_room(self, entry: _Entry) -> None:
        if entry.size > self._bytes_max:
            raise Exhausted(
                f"{entry.parts[0].name} has {entry.size} bytes, the worker's cache holds {self._bytes_max}: split it, or "
                "raise cache_bytes in node.toml"
            )
        try:
            async with asyncio.timeout(ROOM_S):
                while not self._evict_for(entry.size):
                    self._space_freed.clear()
                    await self._space_freed.wait()
                self.bytes_used += entry.size
                entry.reserved = True
        except TimeoutError:
            raise Exhausted(
                f"{entry.parts[0].name} needs {entry.size} bytes, but of the {self._bytes_max} of the worker's cache "
                f"{self.bytes_used} are in use: raise cache_bytes in node.toml, or undeploy a model"
            ) from None

    def _evict_for(self, size: int) -> bool:
        if self.bytes_used + size <= self._bytes_max:
            return True
        for entry in sorted(self._entries.values(), key=lambda one: one.key in self._wanted):
            if self.bytes_used + size <= self._bytes_max:
                break
            if entry.is_evictable:
                self._evict(entry)
        return self.bytes_used + size <= self._bytes_max

    def _evict(self, entry: _Entry) -> None:
        self._unlist(entry)
        self._unreserve(entry)
        self._cleanups.begin(self._discard(entry), "cache cleanup")

    def _unlist(self, entry: _Entry) -> None:
        if self._entries.get(entry.key) is entry:
            del self._entries[entry.key]
            self._bytes_listed -= entry.size

    def _unreserve(self, entry: _Entry) -> None:
        if entry.reserved:
            entry.reserved = False
            self.bytes_used -= entry.size
            self._space_freed.set()

    async def _discard(self, entry: _Entry) -> None:
        """Remove the files of an entry that left the cache, then let its folder be used again."""
        for path in entry.paths:
            try:
                await self._disk.remove(path)
            except IdunnoError as error:
                # The folder is not used again, so the file does no harm there. The next start
                # removes it.
                log.warning("cache file not removed", extra={"path": path, "error": str(error)})
                return
        heapq.heappush(self._free_numbers, int(entry.folder.rpartition("/")[2]))

    def _next_folder_number(self) -> int:
        if self._free_numbers:
            return heapq.heappop(self._free_numbers)
        self._folder_count += 1
        return self._folder_count

    async def _clear(self, folder: str) -> None:
        for entry in await self._disk.list(folder):
            path = f"{folder}/{entry.name}"
            if entry.is_directory:
                await self._clear(path)
            else:
                try:
                    await self._disk.remove(path)
                except NotFound:
                    continue


def _key(parts: Sequence[Part]) -> str:
    """Raises InvalidArgument."""
    digest = hashlib.sha256()
    for part in parts:
        check_file_name(part.path)
        digest.update(f"{part.path}\0{part.size}\0{' '.join(b.block for b in part.blocks)}\0".encode())
    return digest.hexdigest()
