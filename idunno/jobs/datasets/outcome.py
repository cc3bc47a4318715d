"""Judges a run whose splits have ended."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from idunno.jobs.datasets.manifest import REMOVED_MAX, Manifest, Part
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetReport, FailedFile
from idunno.jobs.store import Entry

LIST_BYTES_MAX: Final = 15_000
"""The ledger keeps a report, which has two such lists at most."""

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
    """Parts that differ from their record become pending."""

    def checked(part: Part) -> Part:
        if part.state != "done" or (part.name in output and output[part.name].version == part.version):
            return part
        return replace(
            part, state="pending", error=f"its part {part.name} was replaced or deleted during the run: run again"
        )

    return replace(manifest, parts=[checked(part) for part in manifest.parts])


def failed_files(manifest: Manifest) -> dict[str, str]:
    """Each with an error."""
    pending = (part for part in manifest.parts if part.state == "pending" and not part.is_orphan)
    return {file.name: part.error for part in pending for file in part.inputs}


def obsolete_parts(manifest: Manifest, selection: Selection, *, delete: bool) -> list[Part]:
    """`delete`: also those whose inputs are gone. Partitions outside `--where` stay."""
    obsolete = (part for part in manifest.parts if (delete if part.is_orphan else part.state == "superseded"))
    return [part for part in obsolete if selection.reaches(part.name)]


def without(manifest: Manifest, deleted: Collection[Part]) -> Manifest:
    names = dict.fromkeys(part.name for part in deleted)
    parts = [part for part in manifest.parts if part.name not in names]
    return replace(manifest, parts=parts, removed=[*manifest.removed, *names][-REMOVED_MAX:])


def report_of(planned: DatasetReport, failed: Mapping[str, str], deleted: Collection[Entry]) -> DatasetReport:
    return replace(
        planned,
        scored=max(0, planned.scored - len(failed)),
        failed=len(failed),
        failed_files=first_of(FailedFile(*pair) for pair in failed.items()),
        deleted=len(deleted),
        deleted_parts=first_of(file.name for file in deleted),
    )
