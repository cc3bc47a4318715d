"""Compares an input with the last manifest, and decides what a run scores and deletes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.manifest import Manifest, Part, part_name
from idunno.jobs.datasets.outcome import first_of, obsolete_parts
from idunno.jobs.datasets.pieces import GROUPED, TABLE_KINDS, Layout, Span
from idunno.jobs.datasets.reuse import EMPTIED, Earlier, Reuse, stem_of
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.sizing import SMALL_TABLE_BYTES, RunCapacity, Sizer
from idunno.jobs.datasets.spec import DatasetReport, DatasetSpec, FailedFile
from idunno.jobs.datasets.stored_plan import Split
from idunno.jobs.store import ABSENT, Entry

SPLITS_MAX: Final = 500_000
MANY_TABLES: Final = 100
"""A run with more small tables groups them. Fewer cost about a second with a part for each."""


class RunPlan(NamedTuple):
    """The work of one run."""

    manifest: Manifest
    splits: list[Split]
    report: DatasetReport


def reuse_of(spec: DatasetSpec, inputs: Inputs, manifest: Manifest, earlier: Earlier) -> Reuse:
    """A compacted file of a Delta output goes as a whole. The other parts in it then need their own
    files again, and are scored if VACUUM has deleted those."""
    bundles = [{part.path for part in bundle.sources} for bundle in manifest.output_bundles]
    unbundled: set[str] = set()
    while True:
        reuse = Reuse(spec, inputs, manifest, earlier, unbundled)
        staying = reuse.staying_names() if bundles else set()
        broken = {name for bundle in bundles if not bundle <= staying for name in bundle}
        if broken <= unbundled:
            return reuse
        unbundled = unbundled | broken


class Planner:
    """Plans one run. `manifest` has its model, options and types, and the last run's parts. The
    caller opens the files in `to_divide`, and then calls `plan`."""

    def __init__(
        self, spec: DatasetSpec, inputs: Inputs, manifest: Manifest, earlier: Earlier, capacity: RunCapacity
    ) -> None:
        self._spec, self._inputs, self._manifest, self._earlier = spec, inputs, manifest, earlier
        self._is_grouped = inputs.kind in GROUPED
        self._reuse = reuse_of(spec, inputs, manifest, earlier)
        self._maker, self.dropped, self._new = self._reuse.maker, self._reuse.dropped, self._reuse.new_files()
        rows = sum(self._rows(part.inputs, part.span) for part in self._reuse.parts if part.is_scored)
        self._new_rows = self._rows(self._new)
        self._sizer = Sizer(manifest.cost, rows + self._new_rows, capacity, spec.batch_size)
        self.expected_splits = (rows + self._new_rows) // self._sizer.rows
        tables = () if self._is_grouped or spec.per_file else self._with_later_rows()
        has_footer = inputs.kind == "parquet"
        self.to_divide = [file for file, later in tables if self._sizer.divides(file, later, has_footer=has_footer)]

    def plan(self, layouts: Mapping[str, Layout | str]) -> RunPlan:
        """`layouts`: of each file in `to_divide`, or why it has none. Raises InvalidArgument."""
        new = self._new_groups() if self._is_grouped else self._new_tables(layouts)
        parts = {part.name: part for part in (*self._reuse.parts, *islice(new, SPLITS_MAX + 1))}
        if len(parts) > SPLITS_MAX:
            raise InvalidArgument(
                f"the input needs more than {SPLITS_MAX:,} parts: score its folders one by one, or raise --batch-size"
            )
        # What has failed before goes last, so that it cannot end the run before the rest is tried.
        failed = {stem_of(part.name) for part in self._manifest.parts if part.error}
        pending = [part for part in parts.values() if part.state == "pending"]
        pending.sort(key=lambda part: stem_of(part.name) in failed)
        parts |= {part.name: replace(part, task=task) for task, part in enumerate(pending)}
        removed = [name for name in self._manifest.removed if name not in parts]
        manifest = replace(self._manifest, parts=[*parts.values(), *self._reuse.left_over(parts)], removed=removed)
        return RunPlan(manifest, self._splits(pending), self._report(manifest, pending))

    def _with_later_rows(self) -> Iterator[tuple[Entry, int]]:
        """Each new table, with the estimated rows of those after it."""
        later = self._new_rows
        for file in self._new:
            later -= self._manifest.cost.rows_of(file)
            yield file, later

    def _new_tables(self, layouts: Mapping[str, Layout | str]) -> Iterator[Part]:
        groups = [group for files in _by_folder(self._small_tables()) for group in self._sizer.table_groups(files)]
        grouped = {file for group in groups if len(group) > 1 for file in group}
        for file, later in self._with_later_rows():
            if file in grouped:
                continue
            layout = layouts.get(file.name, "")
            if isinstance(layout, str):
                yield self._maker.pending(part_name(file.name, 0, self._spec.format), [file], error=layout)
                continue
            rows = sum(layout.rows)
            for number, span in enumerate(self._sizer.spans(layout, later)):
                part = self._maker.pending(part_name(file.name, number, self._spec.format), [file], span)
                yield replace(part, has_more=span.last < rows)
        yield from (self._maker.pending(self._maker.group_name(group[0]), group) for group in groups if len(group) > 1)

    def _small_tables(self) -> list[Entry]:
        """The new tables that may share a split. One that has failed stays alone."""
        inputs = self._inputs
        if self._spec.per_file or inputs.has_media or inputs.kind not in TABLE_KINDS:
            return []
        alone = {file.name for part in self._manifest.parts if part.error for file in part.inputs}
        alone |= {file.name for file in self.to_divide}
        alone |= {name for name, file in inputs.delta.files.items() if file.vector} if inputs.delta else set()
        small = [file for file in self._new if file.size <= SMALL_TABLE_BYTES and file.name not in alone]
        small = [file for file in small if folder_of(file.name) not in inputs.misfits]
        return small if len(small) > MANY_TABLES else []

    def _new_groups(self) -> Iterator[Part]:
        later = self._new_rows
        for files in _by_folder(self._new):
            later -= len(files)
            for group in self._sizer.groups(files, later):
                yield self._maker.pending(self._maker.group_name(group[0]), group)

    def _rows(self, files: Sequence[Entry], span: Span | None = None) -> int:
        if span is not None:
            return span.last - span.first
        return len(files) if self._is_grouped else sum(map(self._manifest.cost.rows_of, files))

    def _splits(self, pending: Sequence[Part]) -> list[Split]:
        last_of_file = {part.inputs[0].name: part for part in pending if part.is_scored}
        limits = self._unread_limits(pending) if self._inputs.has_media else {}
        return [self._split(part, last_of_file.get(part.inputs[0].name) is part, limits) for part in pending]

    def _split(self, part: Part, is_last: bool, unread_limits: Mapping[str, int]) -> Split:
        """`is_last`: of its file."""
        output, table, first = self._earlier.output, self._inputs.delta, part.inputs[0].name
        replaces = output[part.name].version if part.name in output else ABSENT
        if part.is_copy:
            return Split(
                part=part.name, replaces=replaces, inputs=[], span=None, partition={}, files=0, rows=0, carry=part.carry
            )
        # A table with a log loses rows on purpose.
        may_be_emptied = is_last and table is None and not (part.span and part.span.last)
        is_table_group = len(part.inputs) > 1 and not self._is_grouped
        filled = [at for at, file in enumerate(part.inputs) if file.name in self._maker.had_rows]
        return Split(
            part=part.name,
            replaces=replaces,
            inputs=part.inputs,
            span=part.span,
            partition=self._inputs.partitions[folder_of(first)],
            files=len(part.inputs) if is_last else 0,
            rows=self._rows(part.inputs, part.span),
            error=self._inputs.misfits.get(folder_of(first), part.error),
            delta_files={file.name: table.files[file.name] for file in part.inputs} if table else {},
            had_rows=may_be_emptied and bool(part.rows) and not is_table_group,
            filled=filled if may_be_emptied and is_table_group else [],
            carry=part.carry,
            unread_max=None if part.carry else unread_limits.get(first),
        )

    def _unread_limits(self, pending: Sequence[Part]) -> dict[str, int]:
        """For tables whose results must not turn into errors if the files that they name have
        expired: how many of those were unreadable before."""
        if not self._spec.delete:
            return {part.inputs[0].name: part.row_errors for part in pending if part.rows}
        recipe, files = (self._manifest.model, self._manifest.options_hash), set(self._inputs.files)
        same = [part for part in self._manifest.parts if part.version and (part.model, part.options) == recipe]
        same = [] if self._spec.all else list(filter(self._earlier.has_rows, same))
        unchanged = {part.inputs[0].name for part in same if part.inputs[0] in files}
        compacted: dict[str, int] = defaultdict(int)  # the errors of each folder whose files may have other names now
        for part in same:
            if part.inputs[0] not in files and (folder := folder_of(part.inputs[0].name)) in self._inputs.doubtful:
                compacted[folder] += part.row_errors
        names = {part.inputs[0].name: part.row_errors for part in pending}
        limits = {name: compacted[folder_of(name)] for name in names if folder_of(name) in compacted}
        return limits | {name: names[name] for name in unchanged & names.keys()}

    def _report(self, manifest: Manifest, pending: Sequence[Part]) -> DatasetReport:
        emptied, output = self._reuse.emptied, self._earlier.output
        scored = dict.fromkeys(file.name for part in pending if part.is_scored for file in part.inputs)
        obsolete = obsolete_parts(manifest, Selection(self._spec, manifest.pulled_in), delete=self._spec.delete)
        deleted = [name for name in manifest.removed if name in output]
        deleted += [part.name for part in obsolete if self._earlier.has_rows(part)]
        return DatasetReport(
            scored=len(scored),
            unchanged=len(self._inputs.files) - len(scored),
            failed=len(emptied),
            failed_files=first_of(FailedFile(name, EMPTIED) for name in sorted(emptied)),
            deleted=len(deleted),
            scored_files=first_of(scored) if self._spec.dry_run else [],
            deleted_parts=first_of(deleted),
        )


def _by_folder(files: Iterable[Entry]) -> Iterable[list[Entry]]:
    by_folder: dict[str, list[Entry]] = defaultdict(list)
    for file in files:
        by_folder[folder_of(file.name)].append(file)
    return by_folder.values()
