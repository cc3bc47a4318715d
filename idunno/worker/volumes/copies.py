"""Makes the copies of a held volume, and fills a folder from one."""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.base.disk import Buffer
from idunno.base.errors import DiskFailed, IdunnoError
from idunno.base.times import slow_link_s
from idunno.coordinator.state_machine.schema.names import volume_directory
from idunno.coordinator.state_machine.schema.volumes import RecordCopy, ReleaseVolume, VolumeCopy, VolumeRecord
from idunno.models.hosted.volumes import BUSY, CLEAN, KILLED
from idunno.sandbox.host import folders
from idunno.sandbox.volumes.layout import MIRROR, RELEASED
from idunno.sandbox.volumes.parts import Part
from idunno.sdfs.client.upload import Source
from idunno.worker.storage.helper import Helper, helper_for
from idunno.worker.storage.stored_files import TRANSFER_S, on_disk
from idunno.worker.volumes.holding import Holding
from idunno.worker.volumes.writer import Writer

PAUSE_MAX_S: Final = 25.0
"""Many clients give up after 30 s."""
AFTER_STOP_S: Final = 300.0
"""An app may rewrite all its files as it stops, and the copy before a rollout matters most."""
CATCH_UPS_MAX: Final = 3
"""A large file may change again during each pass over it."""
TRUST_FACTOR: Final = 500
TRUST_MAX_S: Final = 3_600.0
"""inotify misses rare kinds of writes, so files at rest are compared again after this multiple of
the time that it took, and at least this often."""
type AtRest = Callable[[], AbstractAsyncContextManager[str]]


class _Compared(NamedTuple):
    """A pass after which the last copy had all files. Times are those of the monotonic clock."""

    began_s: float
    trusted_until_s: float
    mapped: list[int]  # what the app has mapped, among which is none of those files


class Copies:
    """Those of one volume, one at a time. All methods raise IdunnoError."""

    def __init__(self, holding: Holding, writer: Writer) -> None:
        self._holding, self._writer = holding, writer
        self._one_at_a_time = asyncio.Lock()
        self._copied = ""  # the mirror's digest at the last copy
        self._compared: _Compared | None = None

    async def is_current(self) -> bool:
        """Whether the last copy is known to have all files, without a look at them."""
        if (last := self._compared) is None or not self._copied or time.monotonic() > last.trusted_until_s:
            return False
        return self._writer.has_rested_since(last.began_s) and await self._writer.mapped_inodes() == last.mapped

    async def make(self, at_rest: AtRest, *, precedes_rollout: bool = False) -> None:
        """Record a copy if files have changed. They do not change in the context `at_rest`, for
        which only the changes of the last moments are left."""
        async with self._one_at_a_time:
            self._compared, began_s, mapped = None, time.monotonic(), await self._writer.mapped_inodes()
            try:
                async with helper_for(self._holding.folder.path) as helper:
                    await self._make(helper, at_rest, precedes_rollout=precedes_rollout)
                    if not await helper.call("is_mapped", mapped):
                        trusted_s = min(TRUST_MAX_S, TRUST_FACTOR * (time.monotonic() - began_s))
                        self._compared = _Compared(began_s, began_s + trusted_s, mapped)
            except DiskFailed:  # half a mirror only takes room from the app
                await on_disk(lambda: folders.remove(str(self._holding.folder.path / MIRROR)))
                raise

    async def before_rollout_without_mirror(self) -> None:
        """For a disk without room. Requests then wait for the upload too. Raises TimeoutError."""
        async with self._last_copy(AFTER_STOP_S, precedes_rollout=True) as copy:
            await self._record(copy)

    async def release(self) -> None:
        """End the process, and hand the volume over, unless the move is called off first."""
        holding = self._holding
        await self._copy_ahead()
        if holding.record.must_release:
            async with self._last_copy() as copy:
                await self._writer.protection.suspend("its volume moves by a copy")
                await holding.folder.add_mark(RELEASED)
                await holding.propose(ReleaseVolume(*holding.epoch, copy))

    @asynccontextmanager
    async def before_restore(self) -> AsyncIterator[None]:
        """The context in which the process has ended, and the log has a copy of all files."""
        await self._copy_ahead()
        async with self._last_copy(precedes_restore=True) as copy:
            await self._record(copy)
            self._copied = ""
            await self._writer.protection.suspend("its files are being replaced")
            yield

    async def unpack(self, copy: VolumeCopy, helper: Helper) -> None:
        await helper.send("unpack")
        await self.feed(copy.files, helper)

    async def feed(self, names: Sequence[str], helper: Helper) -> None:
        """Give these stored parts to a helper that unpacks."""
        for name in names:
            stored = self._holding.machine.namespace.find(name)
            timeout_s = TRANSFER_S + slow_link_s(stored.size if stored else 0)
            await self._holding.node.files.get(name, lambda offset, data: helper.write(data), timeout_s=timeout_s)
        helper.end_input()
        await helper.receive()

    async def _copy_ahead(self) -> None:
        if self._writer.running is not None:
            with suppress(IdunnoError):  # it only shortens the outage
                await self.make(self._writer.paused)

    @asynccontextmanager
    async def _last_copy(self, timeout_s: float | None = None, **occasion: bool) -> AsyncIterator[VolumeCopy | None]:
        """End the process, and store its files. This reads every byte, trusts no file's time, and
        needs no room on the disk."""
        async with self._one_at_a_time, self._writer.ended() as consistency:
            async with asyncio.timeout(timeout_s), helper_for(self._holding.folder.path) as helper:
                copy = await self._store(helper, replace(self._now(consistency), **occasion))
            yield copy

    async def _make(self, helper: Helper, at_rest: AtRest, *, precedes_rollout: bool) -> None:
        is_needed = precedes_rollout or await self._writer.kills.exist()
        if await helper.call("mirror", await self._writer.mapped_inodes()) == self._copied and not is_needed:
            await helper.call("save_mirror")
            return
        await self._catch_up(helper)
        timeout_s = AFTER_STOP_S if precedes_rollout else PAUSE_MAX_S
        async with at_rest() as consistency:
            copy = replace(self._now(consistency), precedes_rollout=precedes_rollout)
            await helper.call("mirror_paused", await self._writer.mapped_inodes(), timeout_s=timeout_s)
        digest = await helper.call("save_mirror")
        await self._record(await self._store(helper, copy))
        self._copied = "" if consistency == BUSY else digest

    async def _catch_up(self, helper: Helper) -> None:
        """Mirror the large files that come to rest, so that the pause need not."""
        for _ in range(CATCH_UPS_MAX):
            if not await helper.call("settle_mirror", await self._writer.mapped_inodes()):
                return
            await helper.call("mirror", await self._writer.mapped_inodes())

    def _now(self, consistency: str) -> VolumeCopy:
        """A copy of this moment, still without its files."""
        holding = self._holding
        version = holding.machine.registry.get(holding.model).version
        return VolumeCopy(
            holding.record.next_copy, holding.node.now_ms(), 0, (), version=version, consistency=consistency
        )

    async def _store(self, helper: Helper, copy: VolumeCopy) -> VolumeCopy | None:
        """Upload the parts that the store lacks. None: the last copy is the same."""
        holding = self._holding
        parts = [Part(*one) for one in await helper.call("list_parts")]
        names = tuple(volume_directory(holding.model, holding.epoch.id) + part.digest for part in parts)
        lacking = sorted({names.index(name) for name in names if holding.machine.namespace.find(name) is None})
        if lacking:
            await helper.send("write_parts", lacking)
        for number in lacking:
            source, size = _source(helper, parts[number]), parts[number].size
            timeout_s = TRANSFER_S + slow_link_s(size)
            await holding.node.files.put(source, names[number], size=size, system=True, timeout_s=timeout_s)
        return unless_repeated(replace(copy, size=sum(part.size for part in parts), files=names), holding.record)

    async def _record(self, copy: VolumeCopy | None) -> None:
        if copy is not None:
            await self._holding.propose(RecordCopy(*self._holding.epoch, copy))
        await self._writer.kills.end_copy()


def unless_repeated(copy: VolumeCopy, volume: VolumeRecord) -> VolumeCopy | None:
    """The copy to record; None if the newest one says the same."""
    last = volume.source_copy
    if last is None or last.files != copy.files:
        return copy
    # The same bytes are no better and no worse, unless the open request has finished with them.
    is_restored = last.number != volume.newest_copy
    if last.consistency in (CLEAN, KILLED) or is_restored:
        copy = replace(copy, consistency=last.consistency)
    is_first_attempt = copy.precedes_rollout and not (last.precedes_rollout and last.version == copy.version)
    has_news = is_first_attempt or copy.precedes_restore or copy.consistency != last.consistency
    return copy if has_news or is_restored else None


def _source(helper: Helper, part: Part) -> Source:
    """It checks the digest, because later copies rely on the part's name."""
    left, digest = part.size, hashlib.sha256()

    async def read(length: int) -> Buffer:
        nonlocal left
        data = await helper.read(min(length, left))
        left -= len(data)
        await asyncio.to_thread(digest.update, data)
        if not left and digest.hexdigest() != part.digest:
            raise DiskFailed("the volume's files have changed during their copy: let no other program write there")
        return data

    return read
