"""Decides what becomes of the parts of earlier runs: they stay, are copied, or are scored again."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, count, pairwise
from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.formats.table_parts import TypedText, Value
from idunno.jobs.datasets.delta import RUN_TAG
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.manifest import Manifest, Part, failed_part, part_name
from idunno.jobs.datasets.pieces import GROUPED, Carry, Span
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.store import Entry

EMPTIED: Final = "it is empty now, so its earlier results were kept: restore it"


class Earlier(NamedTuple):
    """What is there of the parts that the manifest names."""

    output: Mapping[str, Entry]
    compacted: Collection[str] = ()  # as in Manifest
    stale: Collection[str] = ()  # parts whose rows name a file that has changed

    def has_file(self, part: Part) -> bool:
        return part.name in self.output and self.output[part.name].version == part.version

    def has_rows(self, part: Part) -> bool:
        """Whether the output has some results under the part's name, whatever its state."""
        return part.name in self.output or part.name in self.compacted


class PartMaker:
    """Names and makes the pending parts of one run."""

    def __init__(self, spec: DatasetSpec, inputs: Inputs, manifest: Manifest, earlier: Earlier) -> None:
        self._spec, self._inputs, self._manifest = spec, inputs, manifest
        self._keys = inputs.keys if manifest.is_delta else {}
        self._recipe = manifest.model, manifest.options_hash
        self._taken = {stem_of(name) for name in (*manifest.removed, *(part.name for part in manifest.parts))}
        self.had_rows: dict[str, int] = {}
        """By the name of each table with results, or of the first file of a group of others."""
        finished, pending = Counter[str](), Counter[str]()
        for part in filter(earlier.has_rows, manifest.parts):
            counted = zip(part.inputs, part.file_rows or [part.rows], strict=False)
            self.had_rows |= {file.name: rows for file, rows in counted if rows}
            if part.version:
                finished[part.inputs[0].name] += part.row_errors
            else:
                pending[part.inputs[0].name] = part.row_errors
        self._had_errors = finished | pending
        self._finished = {part.name: part for part in manifest.parts if part.state == "done"}

    def pending(self, name: str, inputs: list[Entry], span: Span | None = None, error: str = "") -> Part:
        manifest, first, partition = self._manifest, inputs[0].name, None
        if manifest.is_delta:
            partition = {key: _text(self._inputs.partitions[folder_of(first)][key]) for key in self._keys}
        part = Part(self._tagged(name), "pending", inputs, *self._recipe, span, error=error)
        rows, errors = self.had_rows.get(first, 0), self._had_errors[first]
        part = replace(part, rows=rows, row_errors=errors, partition=partition, widenings=manifest.widenings)
        return replace(part, before=self._finished.get(part.name))

    def group_name(self, first: Entry) -> str:
        """An old group may still be named after a file that has left it, and now comes back. The
        name of a group of tables is none that its first file could get for itself."""
        base = first.name if self._inputs.kind in GROUPED else f"{first.name}.group"
        while base != first.name and base in self._inputs.listed:
            base += ".group"
        names = (part_name(base, number, self._spec.format) for number in count())
        name = next(name for name in names if stem_of(name) not in self._taken)
        self._taken.add(stem_of(name))
        return name

    def copy(self, part: Part, staying: Sequence[Entry]) -> Part:
        """A part with the rows of these inputs, in today's types."""
        bounds = dict(zip(part.inputs, pairwise(accumulate(part.rows_by_input(), initial=0)), strict=True))
        ranges = [bounds[file] for file in staying]
        rows = [last - first for first, last in ranges]
        name = part.name if len(staying) == len(part.inputs) else self.group_name(staying[0])
        copy = self.carrying(part, Carry(part.name, ranges), name)
        file_rows = rows if part.file_rows else None
        return replace(copy, inputs=list(staying), rows=sum(rows), file_rows=file_rows, replaced=frozenset())

    def carrying(self, part: Part, carry: Carry, name: str = "") -> Part:
        """The part's successor. It names the same model, since rows of that one stay."""
        name, widenings = self._tagged(name or part.name), self._manifest.widenings
        before = replace(part, is_orphan=False, error="")
        return replace(before, name=name, state="pending", version="", widenings=widenings, carry=carry, before=before)

    def _tagged(self, name: str) -> str:
        if not self._manifest.is_delta:
            return name
        first, _, number = stem_of(name).rpartition(".")
        return f"{first}.run-{self._manifest.plan}.{number}.parquet"


class Reuse:
    """The places that a run keeps for earlier parts, with or without their results.

    `manifest` has the run's model, options and types, and the last run's parts. `unbundled`: the
    compacted parts of a Delta output that need their own files again.
    """

    def __init__(
        self, spec: DatasetSpec, inputs: Inputs, manifest: Manifest, earlier: Earlier, unbundled: Collection[str] = ()
    ) -> None:
        self._spec, self._inputs, self._manifest, self._earlier = spec, inputs, manifest, earlier
        self._recipe, self._selection = (manifest.model, manifest.options_hash), Selection(spec, manifest.pulled_in)
        self._files = {file.name: file for file in inputs.files}
        self._unclaimed, self._unbundled = dict(self._files), unbundled
        self.maker = PartMaker(spec, inputs, manifest, earlier)
        self.emptied = self.maker.had_rows.keys() & inputs.empty
        self.dropped: set[str] = set()
        """Inputs that are gone from groups which are written again. That deletes their rows."""
        recorded = [part for part in manifest.parts if part.state != "superseded"]
        self.parts = list(self._groups(recorded) if inputs.kind in GROUPED else self._tables(recorded))
        self.parts += list(self._copied_orphans(recorded))

    def new_files(self) -> list[Entry]:
        """The inputs that none of the parts has."""
        covered = {file.name for part in self.parts for file in part.inputs}
        return [file for file in self._inputs.files if file.name not in covered]

    def left_over(self, planned: Collection[str]) -> Iterator[Part]:
        """The earlier parts without one of these names. An emptied table of a group gets a record
        of its own, which fails the run."""
        copied = {part.before.name for part in self.parts if part.before}
        groups = (part for part in self._manifest.parts if len(part.inputs) > 1) if self.emptied else ()
        failing = (
            failed_part(one, file, EMPTIED) for one in groups for file in one.inputs if file.name in self.emptied
        )
        earlier = {part.name: part for part in (*self._manifest.parts, *failing)}
        is_unsettled = any(part.state == "superseded" for part in self._manifest.parts)
        finished = covered_inputs(part for part in earlier.values() if part.state == "done") if is_unsettled else set()
        for part in (part for part in earlier.values() if part.name not in planned):
            is_replaced = part.name in copied or any(file.name in self._files for file in part.inputs)
            is_replaced |= len(part.replaced) == len(part.inputs)
            is_replaced |= part.state == "superseded" and all(file.name in finished for file in part.inputs)
            if is_replaced or (part.state == "done" and self._is_lost(part)):
                yield replace(part, state="superseded", is_orphan=False)
            elif len(part.inputs) == 1 and part.inputs[0].name in self.emptied:
                before = replace(part, error="") if part.state == "done" else None
                yield replace(part, state="pending", error=EMPTIED, is_orphan=False, before=before)
            else:
                yield replace(part, is_orphan=True, error="" if part.state == "done" else part.error)

    def to_score(self) -> list[Entry]:
        """The inputs that lack current results."""
        again = (file for part in self.parts if part.is_scored for file in part.inputs)
        return [*self.new_files(), *dict.fromkeys(again)]

    def staying_names(self) -> set[str]:
        """The earlier parts that the output will still have after the run."""
        names = {part.name for part in self.parts}
        staying = [*self.parts, *(part for part in self.left_over(names) if part.is_orphan and self._outlives(part))]
        return {part.name for part in staying if part.state == "done"}

    def _outlives(self, orphan: Part) -> bool:
        return not self._spec.delete or not self._selection.reaches(orphan)

    def _is_lost(self, part: Part) -> bool:
        """Whether a table cannot keep a part that it had compacted, and whose own file is gone."""
        return part.name in self._earlier.compacted and not self._is_intact(part)

    def _is_intact(self, part: Part) -> bool:
        is_bundled = part.name in self._earlier.compacted and part.name not in self._unbundled
        return part.state == "done" and (self._earlier.has_file(part) or (is_bundled and not self._is_narrow(part)))

    def _is_narrow(self, part: Part) -> bool:
        return part.widenings < self._manifest.widenings and self._spec.format in ("parquet", "delta")

    def _can_copy(self, part: Part) -> bool:
        return part.state == "done" and self._earlier.has_file(part)

    def _has_recipe(self, part: Part) -> bool:
        """The guard has made sure that the parts of other versions fit beside new ones."""
        return self._spec.keep_history or (part.model, part.options) == self._recipe

    def _is_current(self, part: Part) -> bool:
        return not self._spec.all and self._is_intact(part) and self._has_recipe(part)

    def _is_retried(self, part: Part) -> bool:
        return bool(self._spec.retry_errors and part.row_errors) or part.name in self._earlier.stale

    def _kept(self, part: Part) -> Part:
        if self._is_narrow(part):
            return self.maker.copy(part, part.inputs)
        return replace(part, is_orphan=False, error="")

    def _successor(self, part: Part, name: str) -> Part:
        """Of a part whose inputs are all unchanged. A retry turns no result into an error."""
        if self._is_current(part) and not self._is_retried(part):
            return self._kept(part)
        if self._is_current(part) and self._can_copy(part) and part.row_errors < part.rows:
            return self.maker.carrying(part, Carry(part.name, prefers_new=part.name in self._earlier.stale))
        return replace(self.maker.pending(name, part.inputs, part.span), has_more=part.has_more)

    def _tables(self, recorded: Sequence[Part]) -> Iterator[Part]:
        """Another model or other options need other splits."""
        for group in (part for part in recorded if len(part.inputs) > 1 and part.state == "done"):
            yield from self._table_group(group)
        by_file: dict[str, list[Part]] = defaultdict(list)
        for part in () if self._spec.all else recorded:
            if part.inputs == [self._unclaimed.get(part.inputs[0].name)]:
                by_file[part.inputs[0].name].append(part)
        for parts in by_file.values():
            parts.sort(key=_first_row)
            has_failed = all(part.error and part.state == "pending" for part in parts)
            if _have_all_rows(parts) and all(map(self._has_recipe, parts)) and not has_failed:
                yield from (self._successor(part, self._in_format(part.name)) for part in parts)

    def _table_group(self, group: Part) -> Iterator[Part]:
        """Its tables are treated as if each had a part. Those that leave are planned again."""
        staying = self._staying(group)
        if all(file.name not in self._files for file in group.inputs) and staying in ([], group.inputs):
            return  # an orphan
        if self._is_unchanged(group) and self._is_current(group):
            yield self._successor(group, group.name)
        elif staying == group.inputs:
            yield self._kept(group)
        elif staying and self._can_copy(group):
            yield self._trimmed(group, staying)
        else:
            return
        for file in staying:
            self._unclaimed.pop(file.name, None)

    def _groups(self, recorded: Iterable[Part]) -> Iterator[Part]:
        """Of files that are one row each."""
        for part in recorded:
            names = (file.name for file in part.inputs if file.name not in part.replaced)
            if present := [self._unclaimed[name] for name in names if name in self._unclaimed]:
                yield self._group(part, present)
            elif not self._outlives(part) and self._can_copy(part) and (staying := self._staying(part)):
                yield self._trimmed(part, staying)
            for file in present:
                del self._unclaimed[file.name]

    def _group(self, part: Part, present: list[Entry]) -> Part:
        staying, name = self._staying(part), self._in_format(part.name)
        has_results = self._earlier.has_rows(part) or (self._manifest.is_delta and part.rows)  # under an older name
        if self._is_unchanged(part):  # it may have been a table or a shard, with a span
            return self._successor(replace(part, span=None, has_more=False), name)
        if staying == part.inputs:
            return self._kept(part)
        if has_results and (emptied := _emptied(part.inputs, present)):
            return self.maker.pending(part.name, part.inputs, error=f"{min(emptied)}: {EMPTIED}")
        if self._can_copy(part) and any(self._is_irreplaceable(part, file) for file in staying):
            return self._trimmed(part, staying)
        self.dropped |= {file.name for file in part.inputs if file.name not in self._files}
        # In a Delta table, the part that has replaced some of its inputs may have the same stem.
        return self.maker.pending(self.maker.group_name(present[0]) if part.replaced else name, present)

    def _trimmed(self, group: Part, staying: Sequence[Entry]) -> Part:
        self.dropped |= {file.name for file in set(group.inputs) - set(staying) if file.name not in self._files}
        return self.maker.copy(group, staying)

    def _is_unchanged(self, part: Part) -> bool:
        return not part.replaced and all(self._unclaimed.get(file.name) == file for file in part.inputs)

    def _staying(self, group: Part) -> list[Entry]:
        """The inputs whose rows the output should keep. Rows with errors are scored again with the
        rest of their group, unless that would replace history."""
        if not self._is_intact(group):
            return []
        is_current = self._is_current(group) and not (self._is_retried(group) and group.model == self._manifest.model)

        def stays(file: Entry) -> bool:
            if file.name in self._files:
                return is_current and self._unclaimed.get(file.name) == file
            return file.name in self.emptied or not (self._spec.delete and self._selection.takes(file.name))

        return [file for file in group.inputs if file.name not in group.replaced and stays(file)]

    def _is_irreplaceable(self, part: Part, file: Entry) -> bool:
        return file.name not in self._files or part.model != self._manifest.model

    def _copied_orphans(self, recorded: Iterable[Part]) -> Iterator[Part]:
        """Rows that stay without their inputs need the types of all others, and only one part."""
        placed = {part.before.name if part.before else part.name for part in self.parts}
        for part in recorded:
            is_cut = bool(part.replaced) and (not self._manifest.is_delta or self._selection.reaches(part))
            if (self._is_narrow(part) or is_cut) and part.name not in placed and self._outlives(part):
                gone = [file for file in part.inputs if file.name not in self._files and file.name not in part.replaced]
                if gone and self._can_copy(part):
                    yield self.maker.copy(part, gone)

    def _in_format(self, name: str) -> str:
        return f"{stem_of(name)}.{self._spec.format}"


def stem_of(name: str) -> str:
    """A part's name without its format, and without the run that a Delta table's parts name."""
    return RUN_TAG.sub("", name).rpartition(".")[0]


def _emptied(before: Iterable[Entry], now: Iterable[Entry]) -> set[str]:
    return {file.name for file in before if file.size} & {file.name for file in now if not file.size}


def _text(value: Value) -> str | None:
    return value.text if isinstance(value, TypedText) else None if value is None else str(value)


def covered_inputs(parts: Iterable[Part]) -> set[str]:
    """The inputs of which these parts have each row once."""
    by_file: dict[str, list[Part]] = defaultdict(list)
    for part in sorted(parts, key=_first_row):
        for name in (file.name for file in part.inputs if file.name not in part.replaced):
            by_file[name].append(part)
    return {name for name, own in by_file.items() if _have_all_rows(own)}


def _first_row(part: Part) -> int:
    return part.span.first if part.span else 0


def _have_all_rows(parts: Sequence[Part]) -> bool:
    """Of one file, in the order of their rows."""
    spans = [Span(0, 0), *(part.span for part in parts if part.span is not None)]
    if len(spans) <= len(parts):
        return len(parts) == 1
    return not parts[-1].has_more and all(one.last == other.first <= other.last for one, other in pairwise(spans))
