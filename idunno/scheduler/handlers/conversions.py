# Converts a job's columnar results to JSON Lines, for callers that read only those.
#
# Rule 1: a part is converted when it is first asked for, and stored in the job's directory, so it
#         is removed with the job.
# Rule 2: a node converts one part at a time, off its loop. That work outlasts the call, so a retry
#         finds it done.
from __future__ import annotations

import asyncio
import io
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import Conflict, IdunnoError, NotFound, TooLarge, Unavailable
from idunno.base.tasks import Tasks
from idunno.base.times import slow_link_s
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.schema.names import lines_name
from idunno.models import results
from idunno.scheduler.api.calls import OutputInfo
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.block_id import Offload

PAGE_S: Final = 1.0
"""After this time a response has the parts that are done, and the caller asks for more."""
PART_S: Final = 600.0
PART_BYTES_MAX: Final = 256 * 1024 * 1024
"""The node holds a part in memory while it converts it."""


class ResultConverter:
    def __init__(self, log: Log, files: FileClient, offload: Offload) -> None:
        self._log, self._files, self._offload = log, files, offload
        self._tasks, self._turn = Tasks(), asyncio.Lock()

    async def stop(self) -> None:
        await self._tasks.end()

    async def convert(self, job: str, parts: Sequence[OutputInfo], timeout_s: float) -> list[OutputInfo]:
        """The first of `parts`, at least one, with their JSON Lines. Raises TooLarge, Corrupt, and
        Unavailable if the caller should ask again."""
        clock, found = asyncio.get_running_loop().time, list[OutputInfo]()
        began_s = clock()
        for part in parts:
            name = lines_name(job, part.task)
            if part.name and self._log.machine.namespace.find(name) is None:
                try:
                    async with asyncio.timeout_at(began_s + (PAGE_S if found else timeout_s / 2)):
                        await self._wait_for(part, name)
                except TimeoutError:
                    if found:
                        break
                    raise Unavailable(f"the results of job {job} are being converted to JSON Lines") from None
            if part.name:
                if (stored := self._log.machine.namespace.find(name)) is None:
                    raise NotFound(f"job {job} was forgotten while its results were read")
                part = msgspec.structs.replace(part, name=name, size=stored.size)
            found.append(part)
        return found

    async def _wait_for(self, part: OutputInfo, name: str) -> None:
        errors: list[IdunnoError] = []

        async def work() -> None:
            try:
                if self._log.machine.namespace.find(name) is None:
                    await self._store(part, name)
            except IdunnoError as error:  # for the caller, or for its retry, which meets it again
                errors.append(error)

        await self._turn.acquire()
        task = self._tasks.begin(work(), "conversion of results")
        task.add_done_callback(lambda _: self._turn.release())
        await asyncio.wait([task])
        if errors:
            raise errors[0]

    async def _store(self, part: OutputInfo, name: str) -> None:
        if part.size > PART_BYTES_MAX:
            raise TooLarge(
                f"{part.name} has {part.size} bytes, too many to convert to JSON Lines on a node: read the job with "
                "`idunno results` of this release"
            )
        content, pending = io.BytesIO(), bytearray()

        async def keep(offset: int, piece: Buffer) -> None:
            await self._offload(partial(content.write, piece))

        timeout_s = PART_S + slow_link_s(part.size)
        await self._files.get(part.name, keep, timeout_s=timeout_s)
        pieces = _lines(content)

        async def read(length: int) -> Buffer:
            while len(pending) < length and (piece := await self._offload(partial(next, pieces, b""))):
                pending.extend(piece)
            taken = pending[:length]
            del pending[:length]
            return taken

        with suppress(Conflict):  # another node was faster
            await self._files.put(read, name, if_version=0, system=True, timeout_s=timeout_s)
        await self._log.read(PART_S)


def _lines(file: io.BytesIO) -> Iterator[bytes]:
    file.seek(0)
    if not results.is_columnar(file):
        yield file.getvalue()
        return
    for block in results.blocks(file):
        yield from results.lines(block)
