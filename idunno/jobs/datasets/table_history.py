"""Relates a Delta table that is an input to the results of earlier runs."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.jobs.datasets import lineage
from idunno.jobs.datasets.delta import Bundle, DataFile, LiveFile, Snapshot, input_names, partition_folder, short_hash
from idunno.jobs.datasets.inputs import folder_of
from idunno.jobs.datasets.log_entries import Move
from idunno.jobs.datasets.manifest import Manifest
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import Entry

_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Traced(NamedTuple):
    """What the newest entries of a table's log show."""

    bundles: list[Bundle]
    doubtful: set[str]  # as in Inputs
    pulled_in: list[str]  # as in Manifest
    is_complete: bool  # older entries would add nothing


class TableHistory:
    """The files of a table that have results. A table never changes a file, so its name and its
    deletion vector identify it, even in a copy that has given it another version."""

    def __init__(self, spec: DatasetSpec, snapshot: Snapshot, last: Manifest | None) -> None:
        self._spec, self._snapshot = spec, snapshot
        self._remembered = last.input_bundles if last else []
        self._is_same_table = last is not None and last.delta_table == snapshot.table != ""
        done = [part for part in last.parts if part.state == "done"] if last else []
        self._scored = {file.name: file for part in done for file in part.inputs}
        self._by_file: dict[tuple[str, str], list[str]] = defaultdict(list)
        pending = {
            file.name for part in (last.parts if last else ()) if part.state == "pending" for file in part.inputs
        }
        for name in self._scored.keys() - pending:
            self._by_file[name.rpartition("/")[2], _vector_in(self._scored[name])].append(name)

    def as_input(self, name: str, file: DataFile) -> Entry:
        """The input, as the manifest has it if that is the same file. The size of one that was
        compacted and deleted may be unknown."""
        own, scored = file.as_input(name), self._scored.get(name)
        if scored is None or not (self._is_same_table or _UUID.search(name)):
            return own
        return scored if own.size in (0, scored.size) and _vector_in(scored) == _vector_in(own) else own

    def trace(self, moves: Sequence[Move], pulled_in: Collection[str]) -> Traced:
        """`moves`: the newest first. `pulled_in`: by a run that has not succeeded."""
        bundles, broken = lineage.trace(self._snapshot.files, moves, self._remembered, self._has_results)
        files = lineage.unbundled(self._snapshot.files, bundles)
        named = dict(zip(input_names(replace(self._snapshot, files=files)), files, strict=True))
        missing = {name for name, file in self._scored.items() if not _is_same(file, named.get(name))}
        new = {name: file for name, file in named.items() if name in missing or name not in self._scored}
        if not missing or not new:
            return Traced(bundles, set(), sorted(pulled_in), is_complete=True)
        unremoved = missing.difference(*(self._names_of(file) for move in moves for file in move.removed))
        open_folders = set(map(folder_of, unremoved))
        successors = {name: file for name, file in new.items() if folder_of(name) in open_folders}
        untraced = lineage.origins(successors.values(), moves, self._has_results).untraced
        doubtful = {folder_of(name) for name, file in successors.items() if file.id in untraced}
        doubtful |= {partition_folder(self._snapshot.keys, file.partition) for file in broken}
        older = [Move(bundle.sources, bundle.files, changes_data=False) for bundle in self._remembered]
        folders, is_traced = self._pull_in(new, missing, [*moves, *older], set(pulled_in))
        return Traced(bundles, doubtful, sorted(folders), is_complete=is_traced and not untraced)

    def _pull_in(
        self, new: dict[str, LiveFile], missing: set[str], moves: Sequence[Move], folders: set[str]
    ) -> tuple[set[str], bool]:
        """The folders from which rows may have moved into the run's, and whether the moves show
        all. Their results would otherwise stand beside the new ones."""
        while self._spec.where:
            selection = Selection(self._spec, folders)
            outside = {name for name in missing if not selection.covers(name)}
            inside = [file for name, file in new.items() if selection.covers(name)] if outside else []
            known, untraced = lineage.origins(inside, moves, self._has_results)
            if not (more := {folder_of(name) for file in known for name in self._names_of(file) if name in outside}):
                return folders, not untraced
            folders |= more
        return set(), True

    def _has_results(self, file: LiveFile) -> bool:
        return bool(self._names_of(file))

    def _names_of(self, file: LiveFile) -> list[str]:
        """The scored inputs that the file may be. A log entry does not spell its partition."""
        own, vector = file.path.rpartition("/")[2], short_hash(file.vector) if file.vector else ""
        names = self._by_file.get((own, vector)) or self._by_file.get((f"{own}.{short_hash(file.path)}", vector), [])
        if not names or not file.partition:
            return names
        folder = partition_folder(self._snapshot.keys, file.partition)
        return [name for name in names if folder_of(name) == folder]


def is_copy_of(last: Manifest, table: str, names: Collection[str]) -> bool:
    """Whether the table with this id and these inputs is the last run's, in another place."""
    scored = (file.name for part in last.parts for file in part.inputs)
    return last.delta_table == table != "" or any(name in names and _UUID.search(name) for name in scored)


def _vector_in(file: Entry) -> str:
    """The hash that `DataFile.as_input` has added to the version."""
    return file.version.partition(" ")[2]


def _is_same(scored: Entry, file: LiveFile | None) -> bool:
    return file is not None and _vector_in(scored) == (short_hash(file.vector) if file.vector else "")
