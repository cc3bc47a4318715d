"""Reads and extends the logs of Delta tables, only through the Store of the job's owner."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from itertools import accumulate
from typing import Final, TypeVar

import msgspec

from idunno.base.errors import InvalidArgument, ModelFailed, PermissionDenied
from idunno.base.tasks import for_each
from idunno.formats.table_parts import TypedText, Value, natural_order
from idunno.ipc.control import OpenLog
from idunno.jobs.datasets import delta
from idunno.jobs.datasets.delta import (
    LOG,
    Change,
    Commit,
    DataFile,
    DeltaInput,
    LiveFile,
    Snapshot,
    StoredFile,
    TablePart,
)
from idunno.jobs.datasets.inputs import Inputs, Listing, folder_of
from idunno.jobs.datasets.manifest import Manifest
from idunno.jobs.store import ABSENT, Copy, Entry
from idunno.worker.datasets.inspector import INSPECT_S
from idunno.worker.datasets.run import Run

LOG_BYTES_MAX: Final = 512 * 1024**2
SHORT_LOG_BYTES: Final = 8 * 1024**2
"""Such a log is read in under a second, so splits may wait for it."""
STATS_AT_ONCE: Final = 16
FOOTER_BYTES_MAX: Final = 8 * 1024**2

T = TypeVar("T")


async def delta_inputs(run: Run, listing: Listing) -> Inputs:
    """The selected files of the table's newest snapshot. Raises InvalidArgument."""
    folder, offload = listing.folder, run.runs.offload
    run.require_version(8, "reading a Delta Lake table")
    if not run.spec.delete:
        raise InvalidArgument(
            "Delta Lake moves rows to new files, whose results would be there twice: leave out --no-delete"
        )
    listed = {file.name: file for file in listing.files}
    version, log = await offload(lambda: delta.log_segment(folder, listing.files))
    if version < 0:
        raise InvalidArgument(f"the Delta Lake table {folder} has no commit in its log: wait for its writer")
    snapshot = await _open_log(run, folder, listed, log, Snapshot)
    run.selection.check_keys(snapshot.keys)
    chosen = await offload(lambda: _select(run, snapshot))
    stored = await _locate(run, folder, listed, chosen.values())
    return await offload(lambda: _inputs(folder, snapshot, chosen, stored))


def _select(run: Run, snapshot: Snapshot) -> dict[str, LiveFile]:
    """`--where` may find nothing, since the table may have lost all rows of a partition."""
    files = dict(zip(delta.input_names(snapshot), snapshot.files, strict=True))
    names = sorted(filter(run.selection.takes, files), key=natural_order)
    if not names and any(map(run.selection.covers, files)):
        raise InvalidArgument(f"no file in {run.spec.input} passes --include and --exclude: check them")
    return {name: files[name] for name in names}


async def _locate(
    run: Run, table: str, listed: Mapping[str, Entry], files: Collection[LiveFile]
) -> dict[str, StoredFile]:
    """The files and their vectors, by path. A listing lacks those of a shallow clone, and may lack
    the newest ones."""
    sizes = {file.path: file.size for file in files}
    sizes |= {file.vector.path: 0 for file in files if file.vector and file.vector.path}
    places = await run.runs.offload(lambda: {path: delta.resolve(table, path) for path in sizes})
    for other in {folder for folder, _ in places.values()} - {table}:
        try:
            await run.runs.stores.check(
                run.record.client, other.removesuffix("/"), run.spec.output, share_results=run.spec.share_results
            )
        except PermissionDenied as error:
            raise InvalidArgument(f"the log of the Delta table {table} names files outside it: {error}") from None
    stored = {
        path: StoredFile(table, listed[name]) for path, (own, name) in places.items() if own == table and name in listed
    }

    async def find(path: str) -> None:
        folder, name = places[path]
        stored[path] = StoredFile(folder, await run.store.stat(folder, name) or Entry(name, sizes[path], ABSENT))

    await for_each(places.keys() - stored.keys(), find, STATS_AT_ONCE)
    return stored


def _inputs(
    folder: str, snapshot: Snapshot, chosen: Mapping[str, LiveFile], stored: Mapping[str, StoredFile]
) -> Inputs:
    files, partitions = dict[str, DataFile](), dict[str, dict[str, Value]]()
    for name, file in chosen.items():
        files[name] = DataFile(stored[file.path], file.vector, stored.get(file.vector.path) if file.vector else None)
        cells = zip(snapshot.keys.items(), file.partition, strict=True)
        partitions[folder_of(name)] = {key: TypedText(text, kind) if text else None for (key, kind), text in cells}
    note = "" if files else f"the Delta table has no rows{' that pass --where' if snapshot.files else ''}"
    table = DeltaInput(snapshot.schema, files, snapshot.keys, snapshot.columns)
    return Inputs(folder, "parquet", [one.as_input(name) for name, one in files.items()], partitions, note, delta=table)


async def is_published(run: Run, last: Manifest | None, output: Mapping[str, Entry]) -> bool:
    """Whether the output's table has just the finished parts. Raises InvalidArgument if this run
    could not commit to it."""
    _, checked = await _prepare(run, output, Change(_overwrites(run)))
    return last is not None and set(checked.paths) == {part.name for part in last.parts if part.state == "done"}


async def publish(run: Run, manifest: Manifest, output: Mapping[str, Entry]) -> None:
    """Give the output's table the finished parts, in one commit or none. Raises InvalidArgument,
    and Conflict if somebody has committed since `output` was listed."""
    version, commit = await _prepare(run, output, await run.runs.offload(lambda: _change(run, manifest, output)))
    for suffix, content in (("json", commit.entry), ("checkpoint.parquet", commit.checkpoint)):
        if content:
            await run.output.write(f"{LOG}{version:020}.{suffix}", content, None)


def _overwrites(run: Run) -> bool:
    return run.spec.all and run.spec.delete and not run.spec.where


def _change(run: Run, manifest: Manifest, output: Mapping[str, Entry]) -> Change:
    """Unfinished inputs and those outside `--where` keep what the table has, since their newest
    parts may be those of a failed run."""
    unfinished = {file.name for part in manifest.parts if part.state == "pending" for file in part.inputs}
    keys = dict(key.rsplit(": ", 1) for key in manifest.options["hive_keys"])
    change = Change(_overwrites(run), run.record.job, keys)
    for part in manifest.parts:
        if not run.selection.reaches(part) or any(file.name in unfinished for file in part.inputs):
            change.untouched.append(part.name)
        elif part.state == "done":
            change.parts.append(TablePart(part.name, output[part.name].size, part.rows, part.partition or {}))
    return change


async def _prepare(run: Run, output: Mapping[str, Entry], change: Change) -> tuple[int, Commit]:
    """The next version of the output's table, and its files."""
    folder, offload = run.spec.output, run.runs.offload
    version, log = await offload(lambda: delta.log_segment(folder, output.values()))
    content = await offload(lambda: msgspec.msgpack.encode(change))
    return version + 1, await _open_log(run, folder, output, log, Commit, content)


async def _open_log(
    run: Run, folder: str, listed: Mapping[str, Entry], log: Sequence[Entry], result: type[T], change: bytes = b""
) -> T:
    """Let a sandboxed process open a copy of the `log` files, and of those that it asks for."""
    sizes = {one.name: one.size if one.name.startswith(LOG) else min(one.size, FOOTER_BYTES_MAX) for one in log}
    *offsets, size = accumulate(sizes.values(), initial=len(change))
    copies = [Copy(one, one.size - sizes[one.name], one.size, at) for one, at in zip(log, offsets, strict=True)]
    if size > LOG_BYTES_MAX:
        raise InvalidArgument(
            f"the log of the Delta table {folder} has more than {LOG_BYTES_MAX >> 20} MiB from its last checkpoint on: "
            "compact the table, and write a checkpoint"
        )
    disk, inspectors = run.scratch.disk, run.runs.inspectors
    async with run.scratch.file(change) as path, run.scratch.file() as out_path:
        await run.store.fetch(folder, copies, path)
        request = OpenLog(run.readers, run.options, len(change), disk.local_path(path), list(sizes.items()))
        async with (inspectors.footers if size < SHORT_LOG_BYTES else inspectors.texts).process() as process:
            try:
                opened = await process.open_log(request, disk.local_path(out_path), timeout_s=INSPECT_S)
            except InvalidArgument as error:
                raise InvalidArgument(f"the Delta table {folder}: {error}") from None
        content = await disk.read_all(out_path, bytes_max=LOG_BYTES_MAX)
    if opened.needed:
        if missing := set(opened.needed) - (listed.keys() - sizes.keys()):
            raise InvalidArgument(f"the Delta table {folder} lacks {min(missing)[:200]}: restore it, or copy it again")
        return await _open_log(run, folder, listed, [*log, *(listed[one] for one in opened.needed)], result, change)
    try:
        return await run.runs.offload(lambda: msgspec.msgpack.decode(content, type=result))
    except msgspec.MsgspecError as error:
        raise ModelFailed(f"the log of the Delta table {folder} cannot be read: {error}") from error
