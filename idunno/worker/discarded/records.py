"""What a node knows of a set, whose it is, and which sets must go to keep the bounds."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Container, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.records import ModelRecord, deployer_of
from idunno.models.hosted.volumes import DISCARDED_DAYS, DISCARDED_SMALL_BYTES

AGE_MAX_MS: Final = DISCARDED_DAYS * 86_400_000
SETS_MAX: Final = 10
"""Of one deployment on one node."""
GONE_MAX: Final = 5
"""As many of its records stay without their files, for as long again, to say what has happened."""
RECENT_MS: Final = 3_600_000
_OTHER, _NEWEST, _LARGEST, _FIRST = range(4)
"""The order in which a deployment's sets go. In a crash loop, the first has the earlier rows."""


class SetRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """One process of an app, from its load on. Stored on the disk, and sent between nodes."""

    name: str
    model: str
    version: int
    cluster: str
    request: str  # that of the version's deploy
    loaded_ns: int  # later changes count
    in_container: bool = False
    guarded_by: str = ""  # its deployer, if the version has a GPU or secrets of its own
    ended_ms: int = 0  # 0: it runs, or is not inspected yet
    size: int = 0
    data_bytes: int = 0  # of its changed files
    files: list[str] = []  # a few of those, except what a volume has taken over
    has_database: bool = False  # among them
    offered_to: list[str] = []  # the paths of the volume that has claimed it, or "."
    taken: list[str] = []  # its paths that a volume has taken over
    is_gone: bool = False  # its files are deleted
    gone_ms: int = 0  # when; 0: at its end
    not_kept: str = ""  # why, unless a volume has all of them
    has_data: bool | None = None  # it has files that a volume would keep, and none has them
    why_not_taken: str = ""  # why no volume has taken those
    is_saved: bool = False  # an owner has downloaded it
    home: str = ""  # the name of its folder in the sandbox
    is_stateless: bool = False  # it is an engine, or a model.py that asks for several processes
    scratch: list[str] = []  # the patterns of files that its requests remove again, unless they are cut off
    awaits_volume: bool | None = None  # it has ended with data, and no volume has come since; None: undecided
    is_stored: bool = False  # it is of release 0.8.0, so only the times of its files show their changes
    lent_by: str = ""  # the folder of the volume whose loan it has

    @property
    def is_only_copy(self) -> bool:
        """Whether data would be lost with it. Release 0.8.0 has stored no `has_data`."""
        return bool(self.files) if self.has_data is None else self.has_data


def new_name(model: str, version: int) -> str:
    return f"{model}.{version}.{os.urandom(6).hex()}"


def with_files_of(record: SetRecord, found: SetRecord) -> SetRecord:
    """`found` is an older state of the record, with the result of a survey."""
    fields = ("files", "size", "data_bytes", "has_data", "has_database")
    return msgspec.structs.replace(record, **{name: getattr(found, name) for name in fields})


def guardian_of(version: ModelRecord) -> str:
    return deployer_of(version) if version.needs.gpu or version.access.secret_names else ""


def version_of(machine: MachineState, record: SetRecord) -> ModelRecord | None:
    """The one that has written the set, if it is kept. A restored cluster repeats numbers."""
    version = machine.registry.version(record.model, record.version)
    return version if version is not None and version.request == record.request else None


def has_deployment(machine: MachineState, record: SetRecord) -> bool:
    """Whether the deployment that has written it still exists."""
    is_later_version = 0 < machine.registry.first_version(record.model) <= record.version
    return version_of(machine, record) is not None or (is_later_version and record.cluster == machine.roster.cluster)


def first_among(records: Sequence[SetRecord], now_ms: int) -> SetRecord:
    """Whose data a new volume should have: of those that ran lately, the one that has run longest.
    The others began without its files, as in a rolling upgrade."""

    def end_ms(record: SetRecord) -> int:
        return record.ended_ms or now_ms

    recent = [one for one in records if end_ms(one) >= max(map(end_ms, records)) - RECENT_MS]
    return max(recent, key=lambda one: (end_ms(one) - one.loaded_ns // 1_000_000, one.name))


def last_stored(records: Sequence[SetRecord]) -> set[str]:
    """The names of the sets that release 0.8.0 has made of the last process of each model."""
    last = (sets[-1] for sets in _by_model(records) if not (sets[-1].is_gone or sets[-1].offered_to))
    return {one.name for one in last if one.has_data is None and one.awaits_volume is None}


class Room(NamedTuple):
    """What the sets of a node may take."""

    bytes_max: int
    lacking_bytes: int = 0  # what its disk is short of


def excess(kept: Sequence[SetRecord], room: Room, now_ms: int, awaited: Container[str] = ()) -> dict[str, str]:
    """The names of the sets that must go, each with the reason. Only their age ends those that a
    volume `awaited`. A short disk takes no data: it stops the processes that add to it instead."""
    going = {one.name: f"it was older than {DISCARDED_DAYS} days" for one in kept if now_ms - one.ended_ms > AGE_MAX_MS}
    ranked: list[tuple[int, SetRecord]] = []
    for sets in _by_model([one for one in kept if one.name not in going and one.name not in awaited]):
        of_model = sorted(_ranked(sets), key=lambda pair: (pair[1].is_only_copy, pair[0]))
        going |= {one.name: f"a node keeps {SETS_MAX} sets of a deployment" for _, one in of_model[:-SETS_MAX]}
        ranked += of_model[-SETS_MAX:]
    above_bytes = sum(one.size for one in kept if one.name not in going) - room.bytes_max
    lacking_bytes = room.lacking_bytes - sum(one.size for one in kept if one.name in going)
    for rank, one in sorted(ranked, key=lambda pair: (pair[1].is_only_copy, pair[0], -pair[1].size)):
        is_protected = rank != _OTHER and one.size <= DISCARDED_SMALL_BYTES
        if above_bytes > 0 and not (is_protected and one.is_only_copy):
            going[one.name] = f"the sets of its node may take {room.bytes_max / 1e9:g} GB (four times its sandbox_disk)"
        elif lacking_bytes > 0 and not (is_protected or one.is_only_copy):
            going[one.name] = "the disk of its node was short"
        else:
            continue
        above_bytes, lacking_bytes = above_bytes - one.size, lacking_bytes - one.size
    return going


def forgotten(gone: Sequence[SetRecord], now_ms: int) -> list[SetRecord]:
    """Those records without files that have been shown for long enough."""
    return [
        one
        for sets in _by_model(gone)
        for position, one in enumerate(reversed(sets))
        if position >= GONE_MAX or now_ms - one.ended_ms > 2 * AGE_MAX_MS
    ]


def _by_model(records: Sequence[SetRecord]) -> list[list[SetRecord]]:
    """Each list has the oldest first."""
    by_model = defaultdict[str, list[SetRecord]](list)
    for record in sorted(records, key=lambda one: one.loaded_ns):
        by_model[record.model].append(record)
    return list(by_model.values())


def _ranked(sets: Sequence[SetRecord]) -> Iterator[tuple[int, SetRecord]]:
    best = [one for one in sets if one.is_only_copy] or sets
    largest = max(best, key=lambda one: one.data_bytes)
    ranks = {best[-1].name: _NEWEST, largest.name: _LARGEST, best[0].name: _FIRST}
    return ((ranks.get(one.name, _OTHER), one) for one in sets)
