"""Judges a run whose splits have ended."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from itertools import accumulate, islice
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from idunno.base.text import one_line
from idunno.jobs.datasets.delta import Bundle
from idunno.jobs.datasets.manifest import REMOVED_MAX, Manifest, Part
from idunno.jobs.datasets.notes import LEFT_OUT, Note, cause_of, with_count
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetNote, DatasetReport, DatasetSpec, FailedFile
from idunno.jobs.error_limit import excess
from idunno.jobs.store import Entry
from idunno.models.columns import listed

LIST_BYTES_MAX: Final = 10_000
"""The ledger keeps a report, which has three such lists at most."""
EXAMPLES: Final = 3
WARNING_SHARE: Final = 0.01
"""Of a part's rows. Most large tables have a few new categories or bad cells every night."""
ROW_ERRORS: Final = "row-errors"
"""The cause of the note about them."""

T = TypeVar("T")


def first_of(items: Iterable[T]) -> list[T]:
    """As many as fit into a report."""
    kept, size = list[T](), 0
    for item in items:
        size += len(msgspec.json.encode(item)) + 1
        if size > LIST_BYTES_MAX:
            break
        kept.append(item)
    return kept


def verified(manifest: Manifest, output: Mapping[str, Entry]) -> Manifest:
    """Parts that differ from their record become pending. The next run finds out what they are."""
    compacted = manifest.compacted

    def checked(part: Part) -> Part:
        is_intact = part.name in output and output[part.name].version == part.version
        if part.state != "done" or is_intact or part.name in compacted:
            return part
        error = f"its part {part.name} was replaced or deleted during the run: run again"
        return replace(part, state="pending", error=error, carry=None, before=part)

    return replace(manifest, parts=[checked(part) for part in manifest.parts])


def failed_files(manifest: Manifest) -> dict[str, str]:
    """Each with an error."""
    pending = (part for part in manifest.parts if part.state == "pending" and not part.is_orphan)
    return {file.name: part.error for part in pending for file in part.inputs}


def obsolete_parts(manifest: Manifest, selection: Selection, *, delete: bool) -> list[Part]:
    """`delete`: also those whose inputs are gone. Those outside the selection stay."""
    copied = {one.carry.part: one.inputs for one in manifest.parts if one.carry and one.state != "superseded"}
    copied |= {one.carry.part: one.inputs for one in manifest.parts if one.carry and one.name in copied}

    def is_obsolete(part: Part) -> bool:
        if part.state == "superseded" and part.name in copied:
            # Outside the selection, a table would miss the parts of inputs that the copy lacks.
            return not manifest.is_delta or copied[part.name] == part.inputs or selection.reaches(part)
        return (delete if part.is_orphan else part.state == "superseded") and selection.reaches(part)

    return list(filter(is_obsolete, manifest.parts))


def without(manifest: Manifest, deleted: Collection[Part]) -> Manifest:
    names = dict.fromkeys(part.name for part in deleted)
    parts = [part for part in manifest.parts if part.name not in names]
    parts = [replace(part, carry=None) if part.carry and part.carry.part in names else part for part in parts]
    return replace(manifest, parts=parts, removed=[*manifest.removed, *names][-REMOVED_MAX:])


def retiring(manifest: Manifest, removed: Iterable[Part]) -> Manifest:
    """The manifest that remembers these parts of a Delta output. The oldest are forgotten once they
    have more inputs than the present ones."""
    room = max(REMOVED_MAX, sum(len(part.inputs) for part in manifest.parts))
    finished = (replace(part, state="done", carry=None) for part in removed if part.version)
    newest_first = [*finished, *manifest.retired]
    totals = accumulate(len(part.inputs) for part in newest_first)
    return replace(manifest, retired=[part for part, total in zip(newest_first, totals, strict=True) if total <= room])


def with_bundles(manifest: Manifest, bundles: list[Bundle]) -> Manifest:
    """The manifest of a Delta output with these compacted files. It remembers the latest of those
    that have left, which a RESTORE may bring back after the log has forgotten their sources."""
    live = {file.id for bundle in bundles for file in bundle.files}
    known = (*manifest.output_bundles, *manifest.retired_bundles)
    newest_first = [bundle for bundle in known if live.isdisjoint(file.id for file in bundle.files)]
    room = max(REMOVED_MAX, len(manifest.parts) + len(manifest.retired))
    totals = accumulate(len(bundle.sources) for bundle in newest_first)
    retired = [bundle for bundle, total in zip(newest_first, totals, strict=True) if total <= room]
    return replace(manifest, output_bundles=bundles, retired_bundles=retired)


def _recent(manifest: Manifest) -> list[Part]:
    return [part for part in manifest.parts if part.is_recent and part.state == "done" and not part.is_orphan]


def excess_errors(manifest: Manifest, spec: DatasetSpec) -> str:
    """Why row errors fail the run; "" if they do not. A long history must not hide a bad night, and
    neither must a selection, unless no reader sees the parts of that night, as in a Delta table."""
    selection = Selection(spec, manifest.pulled_in)
    going = {part.name for part in obsolete_parts(manifest, selection, delete=spec.delete)}
    parts = [part for part in manifest.parts if part.is_recent and part.state == "done" and part.name not in going]
    parts = [part for part in parts if not (part.is_orphan and manifest.is_delta)]
    bad = [part for part in parts if part.row_errors]
    if not (why := excess(spec.max_errors or 0, sum(part.row_errors for part in bad), sum(one.rows for one in parts))):
        return ""
    advice = "correct their files, use --retry-errors, or raise the limit"
    if left := [file.name for part in bad for file in part.inputs if part.is_orphan or not selection.takes(file.name)]:
        advice = (
            f"raise the limit, or select {listed(list(dict.fromkeys(left)))} too, which this run leaves out: correct "
            "what has failed, use --retry-errors, or --delete for what is gone"
        )
    # A failed run commits nothing to a Delta table, so only the part's own file has the reasons.
    return f"{why}: see the column `error` of {spec.output}{bad[0].name}, and {advice}"


def with_notes(report: DatasetReport, manifest: Manifest) -> DatasetReport:
    """The report of a plan, with the notes and row errors of the recent parts."""
    known = manifest.notes | {ROW_ERRORS: Note("0 rows failed")}
    found, left_out = defaultdict[str, list[tuple[Part, int]]](list), cause_of(LEFT_OUT.text)
    for part in _recent(manifest):
        if part.row_errors:
            found[ROW_ERRORS].append((part, part.row_errors))
        for cause, count in (part.notes or {}).items():
            found[cause if cause in known else left_out].append((part, count))
    notes = [_summed(cause, known.get(cause, LEFT_OUT), counts) for cause, counts in found.items()]
    notes = [*report.notes, *sorted(notes, key=lambda note: -note.files)]
    notes.sort(key=lambda note: not note.is_warning)
    return replace(report, row_errors=sum(count for _, count in found[ROW_ERRORS]), notes=first_of(notes))


def _summed(cause: str, note: Note, counts: list[tuple[Part, int]]) -> DatasetNote:
    """A group is named by its part, since it is not known which of its files are meant."""
    worst_first = (part for part, _ in sorted(counts, key=lambda pair: -pair[1]))
    files = dict.fromkeys(part.name if len(part.inputs) > 1 else part.inputs[0].name for part in worst_first)
    total = min(sum(count for _, count in counts), 1 << 50)
    return DatasetNote(
        cause=cause,
        text=with_count(one_line(note.text), total),
        is_warning=note.is_warning and any(not count or count >= WARNING_SHARE * part.rows for part, count in counts),
        count=total,
        files=len(files),
        examples=list(islice(files, EXAMPLES)),
    )


def report_of(planned: DatasetReport, failed: Mapping[str, str], deleted: Collection[str]) -> DatasetReport:
    return replace(
        planned,
        scored=max(0, planned.scored + planned.failed - len(failed)),
        failed=len(failed),
        failed_files=first_of(FailedFile(*pair) for pair in failed.items()),
        deleted=len(deleted),
        deleted_parts=first_of(deleted),
    )
