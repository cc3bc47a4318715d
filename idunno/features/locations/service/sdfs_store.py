"""The `Store` of `sdfs:`.

Names and versions come from this node's state machine, after a linearizable read. Content and
changes go through a client that acts as the user, so the store checks and records owners as for any
put.
"""

from __future__ import annotations

import asyncio
import builtins
import hashlib
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import accumulate, batched, groupby
from typing import Final

from idunno.base.disk import Buffer, Disk, opened
from idunno.base.errors import Conflict, NotFound, Unavailable
from idunno.base.tasks import for_each
from idunno.base.times import slow_link_s
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine import reading
from idunno.coordinator.state_machine.schema.records import Block, VersionRecord
from idunno.coordinator.state_machine.state.namespace import Namespace
from idunno.features.locations.core.messages import PAGE_FILES
from idunno.formats.members import is_listed
from idunno.jobs.store import Copy, Entry, check_count, check_read, check_replaces, digest_of, written_meanwhile
from idunno.jobs.urls import SDFS
from idunno.sdfs.client.file_calls import REQUEST_S
from idunno.sdfs.client.file_client import FileClient, appending_to
from idunno.sdfs.core.block_id import Offload
from idunno.wire.calls import Actor

TRANSFER_S: Final = 900.0
CALLS_AT_ONCE: Final = 16
DOWNLOADS_AT_ONCE: Final = 2


class SdfsStore:
    def __init__(self, cluster: Log, actor: Actor, files: FileClient, disk: Disk, offload: Offload) -> None:
        self._actor = actor
        self._cluster, self._files, self._disk, self._offload = cluster, files, disk, offload

    async def list(self, folder: str) -> Sequence[Entry]:
        await self._namespace()
        prefix, after = _stored(folder, ""), ""
        entries = []
        while True:
            namespace = self._cluster.machine.namespace  # a snapshot may have replaced it
            names, has_more = namespace.names(prefix, after, PAGE_FILES)
            listed = (name for name in names if is_listed(name.removeprefix(prefix)))
            entries += [_entry(name.removeprefix(prefix), namespace.latest(name)) for name in listed]
            check_count(folder, len(entries))
            if not has_more:
                return entries
            after = names[-1]
            await asyncio.sleep(0)

    async def stat(self, folder: str, name: str) -> Entry | None:
        return _find(await self._namespace(), folder, name)

    async def fetch(self, folder: str, copies: Sequence[Copy], path: str) -> None:
        files = [copy.file for copy in copies]
        namespace = await self._unchanged(folder, files)
        names = dict.fromkeys(copy.file.name for copy in copies)
        small = {name: bytearray() for name in names if namespace.latest(_stored(folder, name)).small}
        pieces = _pieces(namespace, folder, [copy for copy in copies if copy.file.name not in small])
        in_order = iter(pieces.values())

        async def read_small(name: str) -> None:  # users may not read its content as a block
            await self._files.get(_stored(folder, name), appending_to(small[name]), timeout_s=REQUEST_S)

        async def sink(_: int, block: Buffer) -> None:
            for piece, offset in next(in_order):
                await file.write(offset, [memoryview(block)[piece]])

        async with opened(self._disk, path) as file:
            timeout_s = TRANSFER_S + slow_link_s(sum(block.size for block in pieces))
            await self._files.fetch(list(pieces), sink, what=f"read of {folder}", timeout_s=timeout_s)
            await _in_batches(list(small), read_small)
            for copy in copies:
                if copy.file.name in small:
                    await file.write(copy.offset, [small[copy.file.name][copy.start : copy.end]])
        await self._unchanged(folder, files)

    async def digests(self, folder: str, files: Sequence[Entry]) -> builtins.list[str]:
        namespace = await self._unchanged(folder, files)
        records = {file: namespace.latest(_stored(folder, file.name)) for file in files}
        found: dict[Entry, str] = {}

        async def read(file: Entry) -> None:
            found[file] = await self._digest(folder, file.name, records[file])

        await _in_batches([file for file in records if records[file].small], read)
        # A download holds several blocks in memory, so only a few run at once.
        await for_each([file for file in records if not records[file].small], read, DOWNLOADS_AT_ONCE)
        await self._unchanged(folder, files)
        return [found[file] for file in files]

    async def stage(self, folder: str, name: str, path: str) -> str:
        return path

    async def publish(self, folder: str, name: str, staged: str, replaces: str) -> str:
        namespace, stored = await self._namespace(), _stored(folder, name)
        check_replaces(folder + name, replaces, _find(namespace, folder, name))
        try:
            number = await self._put(staged, stored, namespace.latest(stored).version if replaces else 0)
        except Conflict as error:
            check_replaces(folder + name, replaces, await self.stat(folder, name))
            raise Unavailable(str(error)) from error  # the put was aborted
        try:
            return _entry(name, (await self._namespace()).version(stored, number)).version
        except NotFound:
            raise written_meanwhile(folder + name) from None

    async def discard(self, folder: str, name: str, staged: str) -> None:
        return

    async def delete(self, folder: str, files: Sequence[Entry]) -> None:
        async def delete(file: Entry) -> None:
            present = await self.stat(folder, file.name)
            if present is not None and present.version == file.version:
                with suppress(NotFound):  # another attempt was faster
                    await self._files.delete(_stored(folder, file.name))

        await _in_batches(files, delete)

    async def probe_conditions(self, folder: str) -> bool:
        return True  # the state machine checks the version of every put

    async def _digest(self, folder: str, name: str, record: VersionRecord) -> str:
        hashed = hashlib.sha256()

        async def sink(_: int, block: Buffer) -> None:
            await self._offload(lambda: hashed.update(block))

        if record.small:  # users may not read its content as a block
            await self._files.get(_stored(folder, name), sink, timeout_s=REQUEST_S)
        else:
            timeout_s = TRANSFER_S + slow_link_s(record.size)
            await self._files.fetch(record.blocks, sink, what=f"read of {folder}{name}", timeout_s=timeout_s)
        return digest_of(hashed)

    async def _put(self, path: str, name: str, if_version: int) -> int:
        offset = 0

        async def source(length: int) -> Buffer:
            nonlocal offset
            piece = await file.read(offset, min(length, size - offset))
            offset += len(piece)
            return piece

        async with opened(self._disk, path) as file:
            size = await file.size()
            timeout_s = TRANSFER_S + slow_link_s(size)
            return (await self._files.put(source, name, size=size, if_version=if_version, timeout_s=timeout_s)).version

    async def _namespace(self) -> Namespace:
        return (await self._cluster.read(REQUEST_S)).namespace

    async def _unchanged(self, folder: str, files: Sequence[Entry]) -> Namespace:
        namespace = await self._namespace()
        for file in dict.fromkeys(files):
            reading.check_read(_stored(folder, file.name), self._actor, self._cluster.machine)
            check_read(folder, file, _find(namespace, folder, file.name))
        return namespace


async def _in_batches[T](items: Sequence[T], call: Callable[[T], Awaitable[None]]) -> None:
    for part in batched(items, CALLS_AT_ONCE, strict=False):
        for error in await asyncio.gather(*map(call, part), return_exceptions=True):
            if error is not None:
                raise error


def _stored(folder: str, name: str) -> str:
    return folder.removeprefix(SDFS) + name


def _find(namespace: Namespace, folder: str, name: str) -> Entry | None:
    record = namespace.find(_stored(folder, name))
    return None if record is None else _entry(name, record)


def _entry(name: str, record: VersionRecord) -> Entry:
    """The number alone can come again: after a restore, or when a deleted name is forgotten."""
    content = hashlib.sha256("".join(block.block for block in record.blocks).encode())
    return Entry(name, record.size, f"{record.version}-{content.hexdigest()[:16]}")


def _pieces(namespace: Namespace, folder: str, copies: Sequence[Copy]) -> dict[Block, list[tuple[slice, int]]]:
    """Each block that is needed, once, with its parts and their offsets in the local file."""
    pieces: dict[Block, list[tuple[slice, int]]] = {}
    for name, of_file in groupby(copies, lambda copy: copy.file.name):
        blocks = namespace.latest(_stored(folder, name)).blocks
        starts = [0, *accumulate(block.size for block in blocks)]
        for copy in of_file:
            at = copy.start
            while at < min(copy.end, starts[-1]):
                index = bisect_right(starts, at) - 1
                piece = slice(at - starts[index], copy.end - starts[index])
                pieces.setdefault(blocks[index], []).append((piece, copy.offset + at - copy.start))
                at = starts[index + 1]
    return pieces
