"""Follows the files of a Delta table back through its log, to those that a manifest knows.

OPTIMIZE moves rows into new files, but changes none. So a run looks at a table as if it had not
been compacted: the files of each Bundle stand for its sources.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeAlias

from msgspec.structs import replace

from idunno.jobs.datasets.delta import Bundle, LiveFile, Vector
from idunno.jobs.datasets.log_entries import Move

FileId: TypeAlias = tuple[str, Vector | None]
IsKnown: TypeAlias = Callable[[LiveFile], bool]


class Lineage(NamedTuple):
    """Where the rows of a table's live files come from."""

    bundles: list[Bundle]  # those with a known source
    broken: list[LiveFile]  # unknown files that were compacted together with one that has changed since


def trace(live: Sequence[LiveFile], moves: Iterable[Move], remembered: Sequence[Bundle], is_known: IsKnown) -> Lineage:
    """`moves`: the newest first. `remembered`: by the last run, as the log forgets old entries."""
    tracer = _Tracer(live, is_known)
    remembered_ids = {file.id for bundle in remembered for file in bundle.files}
    for move in moves:
        if not move.changes_data and remembered_ids.isdisjoint(file.id for file in move.added):
            tracer.undo(move.added, move.removed)
    for bundle in remembered:
        tracer.undo(bundle.files, bundle.sources)
    return Lineage([bundle for bundle in tracer.bundles() if any(map(is_known, bundle.sources))], tracer.broken)


def unbundled(live: Sequence[LiveFile], bundles: Sequence[Bundle]) -> list[LiveFile]:
    """The table's files, with the sources of the bundles in place of theirs."""
    compacted = {file.id for bundle in bundles for file in bundle.files}
    sources = [file for bundle in bundles for file in bundle.sources]
    return [*(file for file in live if file.id not in compacted), *sources]


class Origins(NamedTuple):
    """What the moves show about some unknown files."""

    known: list[LiveFile]  # the files that rows of theirs may come from, by any kind of change
    untraced: set[FileId]  # they or their predecessors, whose commits are not among the moves


def origins(files: Iterable[LiveFile], moves: Iterable[Move], is_known: IsKnown) -> Origins:
    """`moves`: the newest first."""
    found = Origins([], {file.id for file in files})
    for move in moves:
        if not found.untraced.isdisjoint(added := [file.id for file in move.added]):
            found.untraced.difference_update(added)
            found.known.extend(filter(is_known, move.removed))
            found.untraced.update(file.id for file in move.removed if not is_known(file))
    return found


class _Tracer:
    """A table's files, as its rearrangements are undone from the newest to the oldest. Files that
    have exchanged rows are in one set, which is named by one of them."""

    def __init__(self, live: Sequence[LiveFile], is_known: IsKnown) -> None:
        self._is_known, self._live = is_known, live
        self._files = {file.id: file for file in live}
        self._parents: dict[FileId, FileId] = {}
        self.broken: list[LiveFile] = []

    def undo(self, added: Sequence[LiveFile], removed: Sequence[LiveFile]) -> None:
        present = [self._files[file.id] for file in added if file.id in self._files]
        if not present or any(map(self._is_known, present)):
            return
        if len(present) < len(added) or any(file.id in self._files for file in removed):
            self.broken += present
            return
        root = self._set_of(present[0].id)
        for file in (*added, *removed):
            self._parents[self._set_of(file.id)] = root
        for file in present:
            self._files.pop(file.id, None)
        self._files |= {file.id: replace(file, partition=present[0].partition) for file in removed}

    def bundles(self) -> list[Bundle]:
        bundles: dict[FileId, Bundle] = defaultdict(lambda: Bundle([], []))
        for file in (file for file in self._live if file.id in self._parents):
            bundles[self._set_of(file.id)].files.append(file)
        for file in (file for file in self._files.values() if file.id in self._parents):
            bundles[self._set_of(file.id)].sources.append(file)
        return list(bundles.values())

    def _set_of(self, file: FileId) -> FileId:
        while (parent := self._parents.get(file, file)) != file:
            self._parents[file] = self._parents.get(parent, parent)  # which shortens the next search
            file = self._parents[file]
        return file
