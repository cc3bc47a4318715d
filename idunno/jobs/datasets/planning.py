"""Compares an input with the last manifest, and decides what a run scores and deletes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import count, islice, pairwise
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.formats.table_parts import TypedText, Value
from idunno.jobs.datasets.delta import RUN_TAG
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.keys import folded
from idunno.jobs.datasets.manifest import Manifest, Part, part_name
from idunno.jobs.datasets.outcome import first_of, obsolete_parts
from idunno.jobs.datasets.pieces import GROUPED, Layout, Span
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.sizing import RunCapacity, Sizer
from idunno.jobs.datasets.spec import DatasetReport, DatasetSpec, FailedFile
from idunno.jobs.datasets.stored_plan import Split
from idunno.jobs.store import ABSENT, Entry

SPLITS_MAX: Final = 500_000
CHECKED_ROWS: Final = 64
"""Enough for the check whether rows interact."""
EMPTIED: Final = "it is empty now, so its earlier results were kept: restore it, or delete it or its parts"


class RunPlan(NamedTuple):
    """The work of one run."""

    manifest: Manifest
    splits: list[Split]
    report: DatasetReport

    def part_to_check(self) -> str:
        """The first part with enough rows to show whether they interact, or else the largest."""
        readable = [split for split in self.splits if not split.error]
        return max(readable, key=lambda split: min(split.rows, CHECKED_ROWS)).part if readable else ""


class Planner:
    """Plans one run. `manifest` has its model, options and types, and the last run's parts. The
    caller opens the files in `to_divide`, and then calls `plan`."""

    def __init__(
        self, spec: DatasetSpec, inputs: Inputs, manifest: Manifest, output: Mapping[str, Entry], capacity: RunCapacity
    ) -> None:
        self._spec, self._inputs, self._manifest, self._output = spec, inputs, manifest, output
        self._recipe = manifest.model, manifest.options_hash
        self._files = {file.name: file for file in inputs.files}
        self._keys = inputs.keys if manifest.is_delta else {}
        self._is_grouped = inputs.kind in GROUPED
        self.dropped: set[str] = set()
        """Inputs that are gone from groups which are written again. That deletes their rows."""
        self._had_rows = {one.inputs[0].name: one.rows for one in manifest.parts if one.rows and one.name in output}
        self._emptied = self._had_rows.keys() & inputs.empty
        recorded = [part for part in manifest.parts if part.state != "superseded"]
        self._reused = list(self._reused_groups(recorded) if self._is_grouped else self._reused_tables(recorded))
        covered = {file.name for part in self._reused for file in part.inputs}
        self._new = [file for file in inputs.files if file.name not in covered]
        rows = sum(self._rows(part.inputs, part.span) for part in self._reused if part.state == "pending")
        self._new_rows = self._rows(self._new)
        self._sizer = Sizer(manifest.cost, rows + self._new_rows, capacity, spec.batch_size)
        self.expected_splits = (rows + self._new_rows) // self._sizer.rows
        tables = () if self._is_grouped or spec.per_file else self._with_later_rows()
        has_footer = inputs.kind == "parquet"
        self.to_divide = [file for file, later in tables if self._sizer.divides(file, later, has_footer=has_footer)]

    def to_score(self) -> list[Entry]:
        """The files that lack current results."""
        again = (file for part in self._reused if part.state == "pending" for file in part.inputs)
        return [*self._new, *dict.fromkeys(again)]

    def plan(self, layouts: Mapping[str, Layout | str]) -> RunPlan:
        """`layouts`: of each file in `to_divide`, or why it has none. Raises InvalidArgument."""
        new = self._new_groups() if self._is_grouped else self._new_tables(layouts)
        parts = {part.name: part for part in (*self._reused, *islice(new, SPLITS_MAX + 1))}
        if len(parts) > SPLITS_MAX:
            raise InvalidArgument(
                f"the input needs more than {SPLITS_MAX:,} parts: score its folders one by one, or raise --batch-size"
            )
        # What has failed before goes last, so that it cannot end the run before the rest is tried.
        failed = {_stem(part.name) for part in self._manifest.parts if part.error}
        pending = sorted(
            (part for part in parts.values() if part.state == "pending"), key=lambda part: _stem(part.name) in failed
        )
        parts |= {part.name: replace(part, task=task) for task, part in enumerate(pending)}
        others = [self._left_over(part) for part in self._manifest.parts if part.name not in parts]
        removed = [name for name in self._manifest.removed if name not in parts]
        manifest = replace(self._manifest, parts=[*parts.values(), *others], removed=removed)
        return RunPlan(manifest, self._splits(pending), self._report(manifest, pending))

    def _pending(self, name: str, inputs: list[Entry], span: Span | None = None, error: str = "") -> Part:
        rows, partition = self._had_rows.get(inputs[0].name, 0), None
        if self._manifest.is_delta:
            first, _, number = _stem(name).rpartition(".")
            name = f"{first}.run-{self._manifest.plan}.{number}.parquet"
            partition = {key: _text(self._inputs.partitions[folder_of(inputs[0].name)][key]) for key in self._keys}
        return Part(name, "pending", inputs, *self._recipe, span, rows=rows, error=error, partition=partition)

    def _is_current(self, part: Part) -> bool:
        if self._spec.all or (self._spec.retry_errors and part.row_errors) or part.state != "done":
            return False
        is_intact = part.name in self._output and self._output[part.name].version == part.version
        return is_intact and self._has_recipe(part)

    def _has_recipe(self, part: Part) -> bool:
        """`check_history` has made sure that the parts of other versions fit beside new ones."""
        return self._spec.keep_history or (part.model, part.options) == self._recipe

    def _reused_tables(self, recorded: Iterable[Part]) -> Iterator[Part]:
        """Another model or other options need other splits."""
        by_file: dict[str, list[Part]] = defaultdict(list)
        for part in () if self._spec.all else recorded:
            if part.inputs == [self._files.get(part.inputs[0].name)] and self._has_recipe(part):
                by_file[part.inputs[0].name].append(part)
        for parts in by_file.values():
            if _are_consecutive([part.span for part in parts]) and not all(part.error for part in parts):
                for part in parts:
                    yield (
                        replace(part, is_orphan=False)
                        if self._is_current(part)
                        else self._pending(part.name, part.inputs, part.span)
                    )

    def _reused_groups(self, recorded: Iterable[Part]) -> Iterator[Part]:
        unclaimed = dict(self._files)
        for part in recorded:
            present = [unclaimed.pop(file.name) for file in part.inputs if file.name in unclaimed]
            if not present:
                continue
            gone = {file.name for file in part.inputs if file.name not in self._files}
            is_same = present == [file for file in part.inputs if self._spec.delete or file.name not in gone]
            has_results = part.name in self._output or (self._manifest.is_delta and part.rows)  # under an older name
            if is_same and self._is_current(part):
                yield replace(part, is_orphan=False)
            elif has_results and (emptied := _emptied(part.inputs, present)):
                yield self._pending(part.name, part.inputs, error=f"{min(emptied)}: {EMPTIED}")
            elif gone and not self._spec.delete and has_results:
                raise InvalidArgument(
                    f"{part.name} must be scored again, and would lose the row of {min(gone)}, which is gone: move "
                    "that part elsewhere to keep it, or leave out --no-delete"
                )
            else:
                self.dropped |= gone
                yield self._pending(f"{_stem(part.name)}.{self._spec.format}", present)

    def _with_later_rows(self) -> Iterator[tuple[Entry, int]]:
        """Each new table, with the estimated rows of those after it."""
        later = self._new_rows
        for file in self._new:
            later -= self._manifest.cost.rows_of(file)
            yield file, later

    def _new_tables(self, layouts: Mapping[str, Layout | str]) -> Iterator[Part]:
        for file, later in self._with_later_rows():
            layout = layouts.get(file.name, "")
            if isinstance(layout, str):
                yield self._pending(part_name(file.name, 0, self._spec.format), [file], error=layout)
                continue
            for number, span in enumerate(self._sizer.spans(layout, later)):
                yield self._pending(part_name(file.name, number, self._spec.format), [file], span)

    def _new_groups(self) -> Iterator[Part]:
        """An old group may still be named after a file that has left it, and now comes back."""
        taken = {_stem(part.name) for part in self._manifest.parts}
        by_folder: dict[str, list[Entry]] = defaultdict(list)
        for file in self._new:
            by_folder[folder_of(file.name)].append(file)
        later = self._new_rows
        for files in by_folder.values():
            later -= len(files)
            for group in self._sizer.groups(files, later):
                names = (part_name(group[0].name, number, self._spec.format) for number in count())
                name = next(name for name in names if _stem(name) not in taken)
                taken.add(_stem(name))
                yield self._pending(name, group)

    def _left_over(self, part: Part) -> Part:
        if any(file.name in self._files for file in part.inputs):
            return replace(part, state="superseded", is_orphan=False)
        if part.inputs[0].name in self._emptied:
            return replace(part, state="pending", error=EMPTIED, is_orphan=False)
        return replace(part, is_orphan=True)

    def _rows(self, files: Sequence[Entry], span: Span | None = None) -> int:
        if span is not None:
            return span.last - span.first
        return len(files) if self._is_grouped else sum(map(self._manifest.cost.rows_of, files))

    def _splits(self, pending: Sequence[Part]) -> list[Split]:
        table = self._inputs.delta
        last_of_file = {part.inputs[0].name: part for part in pending}
        return [
            Split(
                part=part.name,
                replaces=self._output[part.name].version if part.name in self._output else ABSENT,
                inputs=part.inputs,
                span=part.span,
                partition=self._inputs.partitions[folder_of(part.inputs[0].name)],
                files=len(part.inputs) if last_of_file[part.inputs[0].name] is part else 0,
                rows=self._rows(part.inputs, part.span),
                error=self._inputs.misfits.get(folder_of(part.inputs[0].name), part.error),
                delta_files={file.name: table.files[file.name] for file in part.inputs} if table else {},
                had_rows=last_of_file[part.inputs[0].name] is part and self._must_have_rows(part),
            )
            for part in pending
        ]

    def _must_have_rows(self, last: Part) -> bool:
        """Whether a file's last part may turn out to be its only one, and empty, although the file
        has results. A table with a log loses rows on purpose."""
        return bool(last.rows) and not (last.span and last.span.last) and self._inputs.delta is None

    def _report(self, manifest: Manifest, pending: Sequence[Part]) -> DatasetReport:
        scored = dict.fromkeys(file.name for part in pending for file in part.inputs)
        obsolete = obsolete_parts(manifest, Selection(self._spec), delete=self._spec.delete)
        names = (*manifest.removed, *(part.name for part in obsolete))
        deleted = [name for name in names if name in self._output]
        return DatasetReport(
            scored=len(scored),
            unchanged=len(self._files) - len(scored),
            failed=len(self._emptied),
            failed_files=first_of(FailedFile(name, EMPTIED) for name in sorted(self._emptied)),
            deleted=len(deleted),
            scored_files=first_of(scored) if self._spec.dry_run else [],
            deleted_parts=first_of(deleted),
        )


def changed_options(before: Mapping[str, Any], now: Mapping[str, Any]) -> list[str]:
    """The options that keep earlier parts from staying beside new ones. Types that only the model
    sees may change, as many errors advise."""
    before, now = _of_table(before), _of_table(now)
    return sorted(name for name in before | now if before.get(name) != now.get(name))


def _of_table(options: Mapping[str, Any]) -> dict[str, Any]:
    shown = {**options, "delta_columns": None}
    match options:
        case {"hive_keys": list(typed), "schema": dict(schema), "keep": list(keep), "keep_all": keep_all}:
            keys = sorted(str(key).rpartition(": ")[0] for key in typed)
            kept = {folded(str(name)) for name in (schema if keep_all else keep) if name not in keys}
            shown["schema"] = {name: kind for name, kind in schema.items() if folded(name) in kept}
            shown["hive_keys"] = typed if options.get("format") == "delta" else keys
    return shown


def check_history(spec: DatasetSpec, last: Manifest, manifest: Manifest) -> str:
    """A note on the parts that `--where` leaves alone. Raises InvalidArgument if those, or the ones
    that `--keep-history` leaves, would not form one table with this run's."""
    selection, done = Selection(spec), [part for part in last.parts if part.state == "done"]
    outside = sum(not selection.reaches(part) for part in done)
    if outside or (done and spec.keep_history and not spec.all):
        advice = f"choose another output, or score everything again with --all{', without --where' if outside else ''}"
        if changed := changed_options(last.options, manifest.options):
            raise InvalidArgument(f"the earlier results were made with other options ({', '.join(changed)}): {advice}")
        if msgspec.json.encode(last.types.outputs) != msgspec.json.encode(manifest.types.outputs):
            raise InvalidArgument(
                f"the earlier results have other output columns or types than the model gives: {advice}"
            )
    return f"earlier results outside --where stay as they are (parts: {outside:,})" if outside else ""


def _emptied(before: Iterable[Entry], now: Iterable[Entry]) -> set[str]:
    return {file.name for file in before if file.size} & {file.name for file in now if not file.size}


def _stem(name: str) -> str:
    return RUN_TAG.sub("", name).rpartition(".")[0]


def _text(value: Value) -> str | None:
    return value.text if isinstance(value, TypedText) else None if value is None else str(value)


def _are_consecutive(spans: Sequence[Span | None]) -> bool:
    known = [span for span in (Span(0, 0), *spans) if span is not None]
    if len(known) <= len(spans):
        return len(spans) == 1
    return all(one.last == other.first <= other.last for one, other in pairwise(known))
