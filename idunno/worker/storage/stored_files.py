# Moves whole files between the store and this machine's disk, bypassing the cache: wheels and
# training data may be larger than the cache, and are needed only once.
#
# Rule 1: a file streams, so its size costs no memory.
from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from idunno.base.disk import Buffer
from idunno.base.errors import DiskFailed, Exhausted
from idunno.base.os_errors import reason
from idunno.base.times import slow_link_s
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.sandbox.host.limits import DISK_QUOTA_MIN, DISK_RESERVE, megabytes
from idunno.sdfs.client.download import Sink
from idunno.sdfs.client.file_client import FileClient, appending_to, source_of

STORE_S: Final = 300.0
"""Timeout for a small file or an output: long enough to wait out elections and node restarts."""
TRANSFER_S: Final = 3_600.0


async def on_disk[T](work: Callable[[], T]) -> T:
    """Do the work in a thread. Raises DiskFailed."""
    try:
        return await asyncio.to_thread(work)
    except OSError as error:
        raise DiskFailed(f"disk error on the worker: {reason(error)}") from error


async def read(files: FileClient, name: str, timeout_s: float = STORE_S) -> tuple[bytes, int]:
    """The content and the version of a small file. Raises NotFound."""
    content = bytearray()
    version = (await files.get(name, appending_to(content), timeout_s=timeout_s)).version
    return bytes(content), version


async def write(files: FileClient, name: str, content: bytes, *, if_version: int | None = None) -> int:
    """Returns the new version. Raises Conflict."""
    source, size = source_of(content), len(content)
    return (await files.put(source, name, size=size, if_version=if_version, timeout_s=STORE_S, system=True)).version


async def fetch(files: FileClient, file: ModelFile, path: str) -> None:
    async with _sink(path, file.size) as sink:
        await files.fetch(file.blocks, sink, what=file.path, timeout_s=TRANSFER_S + slow_link_s(file.size))


async def get(files: FileClient, name: str, size: int, path: str) -> None:
    async with _sink(path, size) as sink:
        await files.get(name, sink, timeout_s=TRANSFER_S + slow_link_s(size))


async def put(files: FileClient, path: str, name: str) -> int:
    """Returns the new version."""
    with await on_disk(lambda: open(path, "rb")) as file:

        async def source(length: int) -> Buffer:
            return await on_disk(lambda: file.read(length))

        size = os.fstat(file.fileno()).st_size
        timeout_s = TRANSFER_S + slow_link_s(size)
        return (await files.put(source, name, size=size, if_version=None, timeout_s=timeout_s, system=True)).version


@asynccontextmanager
async def _sink(path: str, size: int) -> AsyncIterator[Sink]:
    def free_bytes() -> int:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        disk = os.statvfs(os.path.dirname(path))
        return disk.f_bavail * disk.f_frsize

    free = await on_disk(free_bytes)
    if size > max(DISK_QUOTA_MIN, free - DISK_RESERVE):
        name = os.path.basename(path)
        raise Exhausted(f"{name} takes {megabytes(size)}, and the worker's disk has only {megabytes(free)} free")
    with await on_disk(lambda: open(path, "wb")) as file:

        async def sink(offset: int, piece: Buffer) -> None:
            await on_disk(lambda: file.write(piece))

        yield sink
        await on_disk(file.flush)
