# What the namespace holds of each file, and how a snapshot stores it.
#
# Rule 1: Records never change; only `File` objects do. If a capture holds a `File`, it is copied
#         before it is changed.
from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

import msgspec

from idunno.coordinator.state_machine.schema.records import OpenPut, Record, VersionRecord
from idunno.coordinator.state_machine.schema.snapshot_rows import Row, runs
from idunno.coordinator.state_machine.state.trash import RetentionRule, TrashEntry
from idunno.coordinator.state_machine.state.version_list import Versions


class GoneVersion(Record, frozen=True):
    """A version that a put made, and that was deleted since, or has expired and was purged."""

    put: str
    version: int
    size: int
    created_ms: int


class Deletion(Record, frozen=True):
    """The last delete of a name, and the last puts whose versions are gone: by this delete, by
    earlier ones, or by a purge."""

    request: str  # "" when there was no delete yet
    deleted_ms: int
    versions: int
    puts: tuple[GoneVersion, ...] = ()


class FileState(Record, frozen=True):
    name: str
    last: int  # the highest version number assigned so far
    versions: tuple[VersionRecord, ...] = ()  # ascending; () when the file is deleted
    deletion: Deletion | None = None


class NamespaceState(Record, frozen=True):
    files: tuple[FileState, ...] = ()
    tombstones: tuple[FileState, ...] = ()  # deleted longest ago first
    puts: tuple[OpenPut, ...] = ()  # oldest first
    trash: tuple[TrashEntry, ...] = ()  # oldest first
    trash_last: int = 0
    retention: tuple[RetentionRule, ...] = ()


class File(msgspec.Struct, gc=False):
    # The garbage collector does not search this class or a tuple of records. With lists, one search
    # stopped the loop for 0.3 s at a million files.
    last: int
    versions: Versions
    deletion: Deletion | None
    # The capture count at creation. Any later capture refers to this object.
    captures: int = 0


def gone_version(record: VersionRecord) -> GoneVersion:
    return GoneVersion(record.request, record.version, record.size, record.created_ms)


def rows_of(
    empty: NamespaceState,
    files: list[dict[str, File]],
    tombstones: list[dict[str, File]],
    puts: list[OpenPut],
    trash: list[dict[int, TrashEntry]],
    retention: tuple[RetentionRule, ...],
) -> Iterator[Row]:
    yield "namespace", empty, 1
    for name, file in chain.from_iterable(part.items() for part in files):
        for versions, weight in runs(file.versions, _snapshot_weight):
            yield "file", FileState(name, file.last, versions, file.deletion), weight
    for name, file in chain.from_iterable(part.items() for part in tombstones):
        yield "tombstone", FileState(name, file.last, (), file.deletion), 2
    for put in puts:
        yield "put", put, 1
    for entry in chain.from_iterable(part.values() for part in trash):
        for versions, weight in runs(entry.versions, _snapshot_weight):
            yield "trash", msgspec.structs.replace(entry, versions=versions), weight
    for rule in retention:
        yield "retention", rule, 1


def _snapshot_weight(record: VersionRecord) -> int:
    return 1 + len(record.blocks)
