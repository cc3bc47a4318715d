"""The inputs of a run that reads a Delta table."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, PermissionDenied
from idunno.base.tasks import for_each
from idunno.formats.table_parts import TypedText, Value, natural_order
from idunno.jobs.datasets import delta, lineage
from idunno.jobs.datasets.delta import Bundle, DataFile, DeltaInput, LiveFile, Snapshot, StoredFile
from idunno.jobs.datasets.inputs import Inputs, Listing, folder_of
from idunno.jobs.datasets.manifest import Manifest
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.table_history import TableHistory, Traced
from idunno.jobs.store import ABSENT, Entry
from idunno.worker.datasets.delta_log import latest_entries, open_log
from idunno.worker.datasets.run import Run

STATS_AT_ONCE: Final = 16


class InputTable(NamedTuple):
    """The newest snapshot of a table, and what its log says about the files that have results."""

    folder: str
    listed: Mapping[str, Entry]
    snapshot: Snapshot
    history: TableHistory
    traced: Traced

    def without(self, spent: Iterable[Bundle]) -> InputTable:
        """The table in which the files of these bundles are inputs themselves."""
        files = {file.id: file for bundle in spent for file in bundle.files}
        folders = {delta.partition_folder(self.snapshot.keys, file.partition) for file in files.values()}
        bundles = [bundle for bundle in self.traced.bundles if bundle.files[0].id not in files]
        return self._replace(traced=self.traced._replace(bundles=bundles, doubtful=self.traced.doubtful | folders))


async def input_table(run: Run, listing: Listing, last: Manifest | None, pulled_in: Collection[str]) -> InputTable:
    """`pulled_in`: by a run that has not succeeded. Raises InvalidArgument."""
    folder, offload = listing.folder, run.runs.offload
    if not run.spec.delete:
        advice = "choose another output, without --no-delete" if last and last.parts else "leave out --no-delete"
        raise InvalidArgument(f"Delta Lake moves rows to new files, whose results would be there twice: {advice}")
    listed = {file.name: file for file in listing.files}
    version, log = await offload(lambda: delta.log_segment(folder, listing.files))
    if version < 0:
        raise InvalidArgument(f"the Delta Lake table {folder} has no commit in its log: wait for its writer")
    snapshot = await open_log(run, folder, listed, log, Snapshot)
    run.selection.check_keys(snapshot.keys)
    history = await offload(lambda: TableHistory(run.spec, snapshot, last))
    async for entries in latest_entries(run, folder, listed, version):
        traced = await offload(partial(history.trace, [move for entry in entries for move in entry.moves], pulled_in))
        if traced.is_complete:
            break
    return InputTable(folder, listed, snapshot, history, traced)


async def inputs_of(run: Run, table: InputTable) -> Inputs:
    """The table's selected files. Raises InvalidArgument."""
    files = await run.runs.offload(lambda: _named_files(table))
    chosen = await run.runs.offload(lambda: _select(run, files, table.traced.pulled_in))
    stored = await _locate(run, table, chosen.values())
    return await run.runs.offload(lambda: _inputs(run, table, chosen, stored)._replace(listed=files.keys()))


def bundles_of(inputs: Inputs, names: Iterable[str]) -> list[Bundle]:
    """The bundles that have one of these inputs among their sources."""
    assert inputs.delta is not None
    stored = (inputs.delta.files[name].stored for name in names)
    places = {(file.folder, file.entry.name) for file in stored}
    return [
        bundle
        for bundle in inputs.delta.bundles
        if any(delta.resolve(inputs.folder, source.path) in places for source in bundle.sources)
    ]


def unreadable(inputs: Inputs, files: Iterable[Entry]) -> list[str]:
    """The names of those that VACUUM has deleted."""
    assert inputs.delta is not None
    return [file.name for file in files if not _is_there(inputs.delta.files[file.name])]


def _is_there(file: DataFile) -> bool:
    return all(one.entry.version != ABSENT for one in (file.stored, file.vector_file) if one is not None)


def _named_files(table: InputTable) -> dict[str, LiveFile]:
    files = lineage.unbundled(table.snapshot.files, table.traced.bundles)
    return dict(zip(delta.input_names(replace(table.snapshot, files=files)), files, strict=True))


def _select(run: Run, files: Mapping[str, LiveFile], pulled_in: Iterable[str]) -> dict[str, LiveFile]:
    """`--where` may find nothing, since the table may have lost all rows of a partition."""
    selection = Selection(run.spec, pulled_in)
    names = sorted(filter(selection.takes, files), key=natural_order)
    if not names and any(map(selection.covers, files)):
        raise InvalidArgument(f"no file in {run.spec.input} passes --include and --exclude: check them")
    return {name: files[name] for name in names}


async def _locate(run: Run, table: InputTable, files: Collection[LiveFile]) -> dict[str, StoredFile]:
    """The files and their vectors, by path. A listing lacks those of a shallow clone, and may lack
    the newest ones. A bundle's sources may come from the manifest, so only listed ones are read."""
    root, listed = table.folder, table.listed
    sources = [file for bundle in table.traced.bundles for file in bundle.sources]
    only_listed = {file.path for file in sources} | {file.vector.path for file in sources if file.vector}
    only_listed -= {file.vector.path for file in table.snapshot.files if file.vector}
    sizes = {file.path: file.size for file in files}
    sizes |= {file.vector.path: 0 for file in files if file.vector and file.vector.path}
    places = await run.runs.offload(lambda: {path: delta.resolve(root, path) for path in sizes})
    for other in {places[path][0] for path in places.keys() - only_listed} - {root}:
        try:
            await run.runs.stores.check(
                run.record.client, other.removesuffix("/"), run.spec.output, share_results=run.spec.share_results
            )
        except PermissionDenied as error:
            raise InvalidArgument(f"the log of the Delta table {root} names files outside it: {error}") from None
    stored = {path: StoredFile(own, Entry(name, sizes[path], ABSENT)) for path, (own, name) in places.items()}
    found = {path: listed[name] for path, (own, name) in places.items() if own == root and name in listed}
    stored |= {path: StoredFile(root, entry) for path, entry in found.items()}

    async def find(path: str) -> None:
        if (entry := await run.store.stat(*places[path])) is not None:
            stored[path] = StoredFile(places[path][0], entry)

    await for_each(places.keys() - found.keys() - only_listed, find, STATS_AT_ONCE)
    return stored


def _inputs(run: Run, table: InputTable, chosen: Mapping[str, LiveFile], stored: Mapping[str, StoredFile]) -> Inputs:
    snapshot, traced = table.snapshot, table.traced
    sources = {file.id for bundle in traced.bundles for file in bundle.sources}
    entries, files, partitions = list[Entry](), dict[str, DataFile](), dict[str, dict[str, Value]]()
    for name, file in chosen.items():
        vector_file = stored.get(file.vector.path) if file.vector else None
        data = files[name] = DataFile(stored[file.path], file.vector, vector_file)
        # A live file that is missing fails, unless that would have its history scored again later.
        may_be_scored = _is_there(data) or file.id in sources or run.spec.keep_history
        entries.append(table.history.as_input(name, data) if may_be_scored else data.as_input(name))
        cells = zip(snapshot.keys.items(), file.partition, strict=True)
        partitions[folder_of(name)] = {key: TypedText(text, kind) if text else None for (key, kind), text in cells}
    note = "" if files else f"the Delta table has no rows{' that pass --where' if snapshot.files else ''}"
    found = DeltaInput(
        snapshot.schema, files, snapshot.keys, snapshot.columns, snapshot.table, traced.bundles, traced.pulled_in
    )
    inputs = Inputs(table.folder, "parquet", entries, partitions, note, delta=found)
    return inputs._replace(doubtful=traced.doubtful, has_media=run.has_media_column)
