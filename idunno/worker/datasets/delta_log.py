"""Reads the logs of Delta tables, only through the Store of the job's owner."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate, takewhile
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.ipc.control import LogOpened, OpenLog
from idunno.jobs.datasets.delta import LOG, Footer
from idunno.jobs.datasets.log_entries import LogEntry, parse_entry
from idunno.jobs.store import Copy, Entry
from idunno.worker.datasets.inspector import INSPECT_S
from idunno.worker.datasets.run import Run
from idunno.worker.datasets.source import TAIL_BYTES

LOG_BYTES_MAX: Final = 512 * 1024**2
SHORT_LOG_BYTES: Final = 8 * 1024**2
"""Such a log is read in under a second, so splits may wait for it."""
FIRST_ENTRIES: Final = 8
"""A night of a table usually has no more commits."""
BATCH_BYTES: Final = 32 * 1024**2
"""Of the entries or footers that are copied at a time."""


async def open_log[T](
    run: Run, folder: str, listed: Mapping[str, Entry], log: Sequence[Entry], result: type[T], change: bytes = b""
) -> T:
    """Let a sandboxed process open a copy of the `log` files, and of those that it asks for."""
    if len(change) + sum(file.size for file in log) > LOG_BYTES_MAX:
        raise InvalidArgument(
            f"the log of the Delta table {folder} has more than {LOG_BYTES_MAX >> 20} MiB from its last checkpoint on: "
            "compact the table, and write a checkpoint"
        )
    opened, content = await _open(run, folder, {file: file.size for file in log}, OpenLog(), change)
    if not opened.needed:
        return await _decoded(run, folder, content, result)
    if missing := set(opened.needed) - (listed.keys() - {file.name for file in log}):
        raise InvalidArgument(f"the Delta table {folder} lacks {min(missing)[:200]}: restore it, or copy it again")
    return await open_log(run, folder, listed, [*log, *(listed[one] for one in opened.needed)], result, change)


async def footers_of(run: Run, folder: str, parts: Sequence[Entry]) -> dict[Entry, Footer]:
    """Raises InvalidArgument."""
    footers = await _read_footers(run, folder, {part: min(part.size, TAIL_BYTES) for part in parts})
    longer = {part: min(part.size, footer.needed) for part, footer in footers.items() if footer.needed}
    footers |= await _read_footers(run, folder, longer)
    if (bad := next((part for part, footer in footers.items() if footer.needed), None)) is not None:
        raise InvalidArgument(f"{folder}{bad.name} is not a Parquet file: restore it, or choose another output")
    return footers


async def latest_entries(
    run: Run, folder: str, listed: Mapping[str, Entry], version: int
) -> AsyncIterator[list[LogEntry]]:
    """Ever more of the log's entries up to `version`, the newest first. It begins with none, and
    ends where the log does, or at LOG_BYTES_MAX."""
    names = takewhile(listed.__contains__, (f"{LOG}{one:020}.json" for one in range(version, -1, -1)))
    files, entries = [listed[name] for name in names], list[LogEntry]()
    within = sum(total <= LOG_BYTES_MAX for total in accumulate(file.size for file in files))
    yield entries
    while more := files[len(entries) : min(within, FIRST_ENTRIES * max(1, len(entries)))]:
        for batch in _batches({file: file.size for file in more}):
            async with run.scratch.file() as path:
                await run.store.fetch(folder, copies := _tails(batch, 0), path)
                content = await run.scratch.disk.read_all(path, bytes_max=LOG_BYTES_MAX)
            entries = entries + await run.runs.offload(partial(_parsed, folder, copies, content))
        yield entries


def _parsed(folder: str, copies: Iterable[Copy], content: bytes) -> list[LogEntry]:
    return [parse_entry(folder + one.file.name, content[one.offset : one.offset + one.end]) for one in copies]


async def _read_footers(run: Run, folder: str, sizes: Mapping[Entry, int]) -> dict[Entry, Footer]:
    footers: dict[Entry, Footer] = {}
    for batch in _batches(sizes):
        _, content = await _open(run, folder, batch, OpenLog(reads_footers=True))
        footers |= zip(batch, await _decoded(run, folder, content, list[Footer]), strict=True)
    return footers


def _batches(sizes: Mapping[Entry, int]) -> Iterator[dict[Entry, int]]:
    batch, total = dict[Entry, int](), 0
    for file, size in sizes.items():
        if batch and total + size > BATCH_BYTES:
            yield batch
            batch, total = {}, 0
        batch[file] = size
        total += size
    if batch:
        yield batch


def _tails(sizes: Mapping[Entry, int], first_offset: int) -> list[Copy]:
    """The last bytes of each file, one after another."""
    offsets = accumulate(sizes.values(), initial=first_offset)
    return [Copy(file, file.size - sizes[file], file.size, at) for file, at in zip(sizes, offsets, strict=False)]


async def _open(
    run: Run, folder: str, sizes: Mapping[Entry, int], request: OpenLog, change: bytes = b""
) -> tuple[LogOpened, bytes]:
    """The response to the request on so many last bytes of each file, and what it has written."""
    disk, inspectors = run.scratch.disk, run.runs.inspectors
    inspector = inspectors.footers if len(change) + sum(sizes.values()) < SHORT_LOG_BYTES else inspectors.texts
    request = replace(request, readers=run.readers, options=run.options, change_bytes=len(change))
    async with run.scratch.file(change) as path, run.scratch.file() as out_path:
        await run.store.fetch(folder, _tails(sizes, len(change)), path)
        request = replace(request, path=disk.local_path(path), files=[(one.name, sizes[one]) for one in sizes])
        async with inspector.process() as process:
            try:
                opened = await process.open_log(request, disk.local_path(out_path), timeout_s=INSPECT_S)
            except InvalidArgument as error:
                raise InvalidArgument(f"the Delta table {folder}: {error}") from None
        return opened, await disk.read_all(out_path, bytes_max=LOG_BYTES_MAX)


async def _decoded[T](run: Run, folder: str, content: bytes, result: type[T]) -> T:
    try:
        return await run.runs.offload(lambda: msgspec.msgpack.decode(content, type=result))
    except msgspec.MsgspecError as error:
        raise ModelFailed(f"the log of the Delta table {folder} cannot be read: {error}") from error
