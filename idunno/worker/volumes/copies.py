"""Makes the copies of a held volume, and fills a folder from one."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Final, TypeAlias

from idunno.base.disk import Buffer
from idunno.base.errors import DiskFailed
from idunno.coordinator.state_machine.schema.names import volume_directory
from idunno.coordinator.state_machine.schema.volumes import RecordCopy, ReleaseVolume, VolumeCopy
from idunno.sandbox.host import folders
from idunno.sandbox.volumes.layout import MIRROR, RELEASED
from idunno.sandbox.volumes.parts import Part
from idunno.sdfs.client.upload import Source
from idunno.worker.storage.stored_files import on_disk
from idunno.worker.volumes.helper import Helper, helper_for
from idunno.worker.volumes.holding import Holding
from idunno.worker.volumes.writer import Writer

PAUSE_MAX_S: Final = 25.0
"""Requests wait for 30 s."""
AtRest: TypeAlias = Callable[[], AbstractAsyncContextManager[None]]


class Copies:
    """Those of one volume, one at a time. All methods raise IdunnoError."""

    def __init__(self, holding: Holding, writer: Writer) -> None:
        self._holding, self._writer = holding, writer
        self._one_at_a_time = asyncio.Lock()
        self._copied = ""  # the mirror's digest at the last copy

    async def make(self, at_rest: AtRest, *, precedes_rollout: bool = False) -> None:
        """Record a copy if files have changed. They do not change in the context `at_rest`, for
        which only the changes of the last moments are left."""
        async with self._one_at_a_time:
            try:
                async with helper_for(self._holding.folder.path) as helper:
                    await self._make(helper, at_rest, precedes_rollout=precedes_rollout)
            except DiskFailed:  # half a mirror only takes room from the app
                await on_disk(lambda: folders.remove(str(self._holding.folder.path / MIRROR)))
                raise

    async def release(self) -> None:
        """End the process, and hand the volume over. This reads every byte, trusts no file's time,
        and needs no room on the disk."""
        holding = self._holding
        async with self._one_at_a_time, self._writer.ended(), helper_for(holding.folder.path) as helper:
            copy = await self._store(helper, holding.node.now_ms())
            await holding.folder.add_mark(RELEASED)
            await holding.propose(ReleaseVolume(*holding.epoch, copy))

    async def unpack(self, copy: VolumeCopy, helper: Helper) -> None:
        await helper.send("unpack")
        for name in copy.files:
            await self._holding.node.files.get(name, lambda offset, data: helper.write(data))
        helper.end_input()
        await helper.receive()

    async def _make(self, helper: Helper, at_rest: AtRest, *, precedes_rollout: bool) -> None:
        if await helper.call("mirror", await self._writer.mapped_inodes()) == self._copied and not precedes_rollout:
            await helper.call("save_mirror")
            return
        async with at_rest():
            at_ms = self._holding.node.now_ms()
            digest = await helper.call("mirror", await self._writer.mapped_inodes(), timeout_s=PAUSE_MAX_S)
        await helper.call("save_mirror")
        if (copy := await self._store(helper, at_ms, precedes_rollout=precedes_rollout)) is not None:
            await self._holding.propose(RecordCopy(*self._holding.epoch, copy))
        self._copied = digest

    async def _store(self, helper: Helper, at_ms: int, *, precedes_rollout: bool = False) -> VolumeCopy | None:
        """Upload the parts that the store lacks. None: the last copy is the same."""
        holding = self._holding
        parts = [Part(*one) for one in await helper.call("list_parts")]
        names = tuple(volume_directory(holding.model, holding.epoch.id) + part.digest for part in parts)
        last = holding.record.source_copy
        if last is not None and last.files == names and (last.precedes_rollout or not precedes_rollout):
            return None
        lacking = sorted({names.index(name) for name in names if holding.machine.namespace.find(name) is None})
        await helper.send("write_parts", lacking)
        for number in lacking:
            source = _source(helper, parts[number])
            await holding.node.files.put(source, names[number], size=parts[number].size, system=True)
        return VolumeCopy(holding.record.next_copy, at_ms, sum(part.size for part in parts), names, precedes_rollout)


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
