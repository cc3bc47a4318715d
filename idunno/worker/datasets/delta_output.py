"""The Delta table that a run writes: which parts it has, and the commit that changes them."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.jobs.datasets import delta, lineage, outcome
from idunno.jobs.datasets.delta import (
    LAST_CHECKPOINT,
    LOG,
    RUN_TAG,
    Bundle,
    Change,
    Commit,
    Described,
    LiveFile,
    TablePart,
)
from idunno.jobs.datasets.log_entries import LogEntry
from idunno.jobs.datasets.manifest import Manifest, Part, with_recipe_of_parts
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.store import Entry
from idunno.worker.datasets.delta_log import footers_of, latest_entries, open_log
from idunno.worker.datasets.run import Run

CHECKPOINT_INTERVAL: Final = 10
"""Commits, as in Spark. Every reader copies the log from its last checkpoint on."""


class OutputTable(NamedTuple):
    """An output's table, as if nobody had compacted it."""

    version: int
    log: list[Entry]
    described: Described
    bundles: list[Bundle]
    parts: set[str]  # whose rows it has; after another program's change, also that one's files
    state: int
    is_as_left: bool  # by idunno's last commit
    is_restored: bool  # another program has put it back to such a state
    has_foreign_rows: bool  # another program has lately written rows, and not only deleted some


async def output_table(run: Run, manifest: Manifest | None, output: Mapping[str, Entry]) -> OutputTable:
    """Raises InvalidArgument if no run could commit to it."""
    folder, offload = run.spec.output, run.runs.offload
    version, log = await offload(lambda: delta.log_segment(folder, output.values()))
    described = await open_log(run, folder, output, log, Described, msgspec.msgpack.encode(Change()))
    async for entries in latest_entries(run, folder, output, version):
        table, is_explained = await offload(partial(_traced, version, log, described, manifest, entries))
        if is_explained:
            break
    return table


def _traced(
    version: int, log: list[Entry], described: Described, manifest: Manifest | None, entries: Sequence[LogEntry]
) -> tuple[OutputTable, bool]:
    """The table by these entries, and whether older ones would add nothing."""
    known = {part.name for part in (*manifest.parts, *manifest.retired)} if manifest else set()
    moves = [move for entry in entries for move in entry.moves]
    remembered = [*manifest.output_bundles, *manifest.retired_bundles] if manifest else []

    def is_part(file: LiveFile) -> bool:
        return file.path in known and file.vector is None

    bundles = lineage.trace(described.files, moves, remembered, is_part).bundles
    files = lineage.unbundled(described.files, bundles)
    parts, unknown = {file.path for file in files}, [file for file in files if not is_part(file)]
    state = delta.state_of(parts, described.columns)
    is_as_left = version < 0 or (state == described.left and not any(file.vector for file in files))
    last_change = next((one.operation for one in entries if any(move.changes_data for move in one.moves)), None)
    is_restored = not is_as_left and not unknown and last_change == "RESTORE"
    is_traced = last_change is not None and not lineage.origins(unknown, moves, is_part).untraced
    table = OutputTable(version, log, described, bundles, parts, state, is_as_left, is_restored, _adds_rows(entries))
    return table, is_as_left or is_restored or is_traced


def _adds_rows(entries: Sequence[LogEntry]) -> bool:
    """Whether another program has written or restored its rows since a run last added parts.
    `entries`: the newest first."""
    for entry in entries:
        added = [file for move in entry.moves if move.changes_data for file in move.added]
        if not added or entry.operation == "DELETE":
            continue
        if not all(RUN_TAG.search(file.path) for file in added):
            return True
        if entry.operation != "RESTORE":
            return False
    return False


def as_in(table: OutputTable, last: Manifest) -> Manifest:
    """The manifest with the parts that the table has now."""
    restored_to = table.state if table.is_restored else None
    manifest = replace(outcome.with_bundles(last, table.bundles), restored_to=restored_to)
    if not table.is_restored:
        return manifest
    recorded = {part.name: part for part in (*reversed(last.retired), *last.parts) if part.name in table.parts}
    parts = [
        replace(part, state="done", error="", carry=None, before=None, replaced=frozenset())
        for part in recorded.values()
    ]
    manifest = replace(manifest, parts=parts, retired=[one for one in last.retired if one.name not in table.parts])
    return with_recipe_of_parts(outcome.retiring(manifest, (one for one in last.parts if one.name not in table.parts)))


def check_unchanged(run: Run, table: OutputTable, manifest: Manifest | None, advice: str) -> None:
    """Raises InvalidArgument if a commit would undo another program's unasked."""
    spec = run.spec
    if _overwrites(run):
        return
    if not table.is_as_left and (manifest is None or manifest.restored_to != table.state):
        raise InvalidArgument(
            f"another program has changed the rows or columns of the Delta table {spec.output}, and a run would "
            f"undo that: {advice}"
        )
    recorded = {part.name for part in (*manifest.parts, *manifest.retired)} if manifest else set()
    if (unknown := table.parts - recorded) and (spec.keep_history or not spec.delete or spec.selection_options):
        raise InvalidArgument(
            f"the Delta table {spec.output} has parts that its manifest lacks, and a run would remove them "
            f"({len(unknown):,}): restore both from the same backup, or choose another output"
        )


def _overwrites(run: Run) -> bool:
    return run.spec.all and run.spec.delete and not run.spec.selection_options


async def publish(run: Run, table: OutputTable, manifest: Manifest, output: Mapping[str, Entry]) -> list[Bundle]:
    """Give the table the finished parts, in one commit or none, and return the bundles that stay.
    Raises InvalidArgument, and Conflict if somebody has committed since `output` was listed."""
    folder, offload = run.spec.output, run.runs.offload
    wanted = await offload(lambda: wanted_parts(Selection(run.spec, manifest.pulled_in), table.parts, manifest))
    bundles = [bundle for bundle in table.bundles if all(part.path in wanted for part in bundle.sources)]
    if table.is_as_left and wanted.keys() == table.parts:
        return bundles
    staying = [file.path for file in table.described.files if file.path in wanted and file.vector is None]
    there = {*staying, *(part.path for bundle in bundles for part in bundle.sources)}
    added = await _table_parts(run, [part for name, part in wanted.items() if name not in there], output)
    change = Change(
        job=run.record.job,
        keys=dict(key.rsplit(": ", 1) for key in manifest.options["hive_keys"]),
        staying=[*staying, *(file.path for bundle in bundles for file in bundle.files)],
        added=[part for part, _ in added],
        schemas=list(dict.fromkeys(schema for _, schema in added)),
        parts=list(wanted),
        wants_checkpoint=_wants_checkpoint(table, output),
    )
    content = await offload(lambda: msgspec.msgpack.encode(change))
    commit, name = await open_log(run, folder, output, table.log, Commit, content), f"{LOG}{table.version + 1:020}"
    await run.output.write(f"{name}.json", commit.entry, None)
    if commit.checkpoint:
        await run.output.write(f"{name}.checkpoint.parquet", commit.checkpoint, None)
        await run.output.write(LAST_CHECKPOINT, commit.last_checkpoint, output.get(LAST_CHECKPOINT))
    return bundles


def wanted_parts(selection: Selection, in_table: Collection[str], manifest: Manifest) -> dict[str, Part]:
    """Unfinished inputs and those outside the selection keep what the table has, since their newest
    parts may be those of a failed run. A copy takes the place of a source that leaves."""
    unfinished = {file.name for part in manifest.parts if part.state == "pending" for file in part.inputs}
    staying = {(file.name, part.span) for part in manifest.parts if part.name in in_table for file in part.inputs}

    def is_wanted(part: Part) -> bool:
        is_left_alone = not selection.reaches(part) or any(file.name in unfinished for file in part.inputs)
        if is_left_alone and (part.carry is None or (part.inputs[0].name, part.span) in staying):
            return part.name in in_table
        return part.state == "done"

    return {part.name: part for part in manifest.parts if is_wanted(part)}


async def _table_parts(run: Run, parts: Sequence[Part], output: Mapping[str, Entry]) -> list[tuple[TablePart, bytes]]:
    """Each with its schema."""
    if (gone := next((part.name for part in parts if part.name not in output), None)) is not None:
        raise InvalidArgument(f"the part {gone} was deleted during the run, as by VACUUM: run again")
    footers = await footers_of(run, run.spec.output, [output[part.name] for part in parts])
    return [
        (TablePart(part.name, file.size, part.partition or {}, footer.statistics), footer.schema)
        for part, (file, footer) in zip(parts, footers.items(), strict=True)
    ]


def _wants_checkpoint(table: OutputTable, output: Mapping[str, Entry]) -> bool:
    """By the distance from the last one, since other programs may take the round numbers."""
    entries = [file for file in table.log if ".checkpoint" not in file.name]
    lacks_pointer = len(entries) < len(table.log) and LAST_CHECKPOINT not in output
    return len(entries) >= CHECKPOINT_INTERVAL or lacks_pointer
