"""The volumes of models' names, and their commands, from state machine version 9 on."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, get_args

import msgspec

from idunno.base.errors import NotFound
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import Record
from idunno.coordinator.state_machine.schema.snapshot_rows import Row

COPIES_KEPT: Final = 3
"""However large they are."""
COPY_FILES_MAX: Final = 1_000
DELETIONS_KEPT: Final = 10_000
"""A holder that has missed more keeps the folder."""
PROMOTIONS_KEPT: Final = 32
"""Likewise."""
DIRECTORIES_KEPT: Final = 16
DIRECTORY_CHARACTERS_MAX: Final = 512


class VolumeCopy(Record, frozen=True):
    """The files of a volume at one moment, in SDFS."""

    number: int  # `next_copy` of its volume
    at_ms: int  # that moment, in state machine time
    size: int  # the bytes of the app's files
    files: tuple[str, ...]  # all that it needs below `volume_directory`; copies may share some
    precedes_rollout: bool = False
    # From state machine version 10 on:
    precedes_restore: bool = False
    version: int = 0  # that served at that moment; 0: not known
    consistency: str = ""  # CLEAN | BUSY | KILLED; "": not known
    is_first_attempt: bool = False  # to replace its version since that took over; the state machine sets it


class Replacement(Record, frozen=True):
    """A restore, upload or reset on a living holder."""

    request: str
    files: tuple[str, ...] = ()  # the stored parts to unpack, until it has ended
    copy: int = 0  # that has them; 0: they are an upload
    version: int = 0  # to roll back to; 0: none
    error: str = ""
    reset: tuple[str, ...] = ()  # as in ReplaceFiles, until it has ended


class VolumeRecord(Record, frozen=True):
    """Where a name's volume is. Its paths and size limit are settings of the name."""

    model: str
    id: int  # no other volume ever has it
    epoch: int = 0  # it grows with each change of the holder
    holder: NodeId | None = None  # None: the next worker of the model
    holder_name: str = ""  # for messages, also once that node is removed
    is_open: bool = False  # the holder has the folder of this epoch, and may have written to it
    source: int = 0  # the copy from which the folder is filled, or the last one made of it; 0: none
    copies: tuple[VolumeCopy, ...] = ()  # the newest first
    target: NodeId | None = None  # of a planned move
    must_release: bool = False  # the target is prepared
    move_error: str = ""  # why the last move was called off
    # These are as in the last ReportVolume.
    error: str = ""
    is_full: bool = False
    is_missing: bool = False
    replacement: Replacement | None = None  # the last one of this epoch; from version 10 on
    takeover: str = ""  # the set on the holder that fills new paths in this epoch; from version 11 on
    # These outlast epochs; from version 12 on.
    keeps: bool = False  # the name uses it without any declared path, unless it is ephemeral
    home: str = ""  # the name of the sandbox folder that all its processes get; "": the usual one
    promoted_epochs: tuple[int, ...] = ()  # those that a promotion has ended, so their folders are obsolete
    directories: tuple[str, ...] = ()  # those of holders with a secondary, with which stored paths may begin
    # These are about the secondary of this epoch (decision 126); from version 12 on.
    secondary: NodeId | None = None  # it has all that has left the app
    secondary_name: str = ""
    pairing: int = 0  # of that secondary, or of the next one. It counts from 0 in each epoch
    is_yielded: bool = False  # the holder runs no process, and waits for the promotion
    unpaired_ms: int = 0  # since when it has had none, in state machine time; 0: it has one, or never had
    promoted_pairing: int | None = None  # the holder's files are those that it got in this pairing of the last epoch
    # These are as in the last ReportSecondary or DropSecondary.
    no_secondary: str = ""
    is_obstructed: bool = False
    filling: NodeId | None = None

    @property
    def is_written(self) -> bool:
        """Whether its holder may have files that no copy has. The first kept files are older than
        the volume's folder."""
        return self.is_open or (self.keeps and bool(self.takeover))

    @property
    def open_replacement(self) -> Replacement | None:
        last = self.replacement
        return last if last is not None and (last.files or last.reset) else None

    @property
    def source_copy(self) -> VolumeCopy | None:
        return self.copy(self.source)

    @property
    def newest_copy(self) -> int:
        """Its number; 0: there is none."""
        return self.copies[0].number if self.copies else 0

    @property
    def next_copy(self) -> int:
        return self.newest_copy + 1

    def copy(self, number: int) -> VolumeCopy | None:
        return next((one for one in self.copies if one.number == number), None)

    def in_next_pairing(self, why: str, now_ms: int) -> VolumeRecord:
        """The volume without a secondary. No command of the present pairing has an effect on it."""
        return msgspec.structs.replace(
            self,
            secondary=None,
            secondary_name="",
            pairing=self.pairing + 1,
            is_yielded=False,
            unpaired_ms=self.unpaired_ms if self.secondary is None else now_ms,
            no_secondary=why,
            is_obstructed=False,
            filling=None,
        )

    def needs_file(self, name: str) -> bool:
        is_incoming = self.replacement is not None and name in self.replacement.files
        return is_incoming or any(name in one.files for one in self.copies)


class InEpoch(Record, frozen=True):
    """A command that is refused with Conflict unless the volume still has this id and epoch."""

    model: str
    id: int
    epoch: int


class OpenVolume(InEpoch, frozen=True, tag="open-volume"):
    """The holder has made the folder. No process may start before this is applied."""


class RecordCopy(InEpoch, frozen=True, tag="record-copy"):
    copy: VolumeCopy


class ReportVolume(InEpoch, frozen=True, tag="report-volume"):
    """The holder's present troubles."""

    error: str = ""  # why it cannot copy or open the volume
    is_full: bool = False
    is_missing: bool = False  # its disk lacks the folder of this epoch


class MoveVolume(InEpoch, frozen=True, tag="move-volume"):
    """Begin a planned move."""

    node: NodeId
    reason: str = ""


class AnswerMove(InEpoch, frozen=True, tag="answer-move"):
    """The target of a move is prepared. With an error, the move is called off."""

    node: NodeId
    error: str = ""


class ReleaseVolume(InEpoch, frozen=True, tag="release-volume"):
    """The holder has ended the process, so the target takes over."""

    copy: VolumeCopy | None = None  # None: nothing has changed since the last one


class RestoreVolume(InEpoch, frozen=True, tag="restore-volume"):
    """Give up the lost holder's files. The proposer has waited until its lease ran out."""

    copy: int


class DeleteVolume(Record, frozen=True, tag="delete-volume"):
    model: str


class ReplaceFiles(InEpoch, frozen=True, tag="replace-files"):
    """Let the living holder replace the files. No process starts until it has reported."""

    copy: int = 0  # 0: the caller's upload for this request
    with_rollback: bool = False  # to the version of that copy
    reset: tuple[str, ...] = ()  # instead, the kept files and folders to give up; from version 12 on


class EndReplacement(InEpoch, frozen=True, tag="end-replacement"):
    """The holder has copied the old files and replaced them. An error says how far it got."""

    request: str
    error: str = ""


class DeleteCopy(Record, frozen=True, tag="delete-copy"):
    model: str
    copy: int


class KeepFiles(Record, frozen=True, tag="keep-files"):
    """A process of the proposing node has written data, so the name gets a volume there."""

    model: str
    version: int  # of the process
    process: str  # the name of its folder or set
    home: str  # as in VolumeRecord


class CreateVolume(Record, frozen=True, tag="create-volume"):
    """An owner has files for an app that has written none, so it gets a volume on its worker."""

    model: str


class InPairing(InEpoch, frozen=True):
    """A command about one attempt to have a secondary, which lasts as long as its stream."""

    pairing: int


class AddSecondary(InPairing, frozen=True, tag="add-secondary"):
    """The holder has filled this node, and its gate already waits for it."""

    node: NodeId
    directory: str = ""  # the holder's own


class DropSecondary(InPairing, frozen=True, tag="drop-secondary"):
    """The holder or the secondary ends this pairing, even if no secondary is recorded yet."""

    why: str = ""


class YieldVolume(InPairing, frozen=True, tag="yield-volume"):
    """The holder runs no process until this pairing ends. Without a secondary, it ends at once."""


class PromoteSecondary(InPairing, frozen=True, tag="promote-secondary"):
    """The secondary has stopped acknowledging, and has synced its files. Unless the holder has
    yielded, it has also waited until the last lease ran out."""


class ReportSecondary(InPairing, frozen=True, tag="report-secondary"):
    """The holder says why it has no secondary."""

    why: str = ""
    is_obstructed: bool = False  # it gets none by itself: neither soon, nor at the app's next start
    filling: NodeId | None = None


_OfVersion9 = (
    OpenVolume | RecordCopy | ReportVolume | MoveVolume | AnswerMove | ReleaseVolume | RestoreVolume | DeleteVolume
)
_OfVersion10 = ReplaceFiles | EndReplacement | DeleteCopy
SecondaryCommand = AddSecondary | DropSecondary | YieldVolume | PromoteSecondary | ReportSecondary
_OfVersion12 = KeepFiles | CreateVolume | SecondaryCommand
VolumeCommand = _OfVersion9 | _OfVersion10 | _OfVersion12
SINCE: Final = {
    **dict.fromkeys(get_args(_OfVersion9), 9),
    **dict.fromkeys(get_args(_OfVersion10), 10),
    **dict.fromkeys(get_args(_OfVersion12), 12),
}


class VolumeTable:
    """The names that have a volume."""

    def __init__(self, records: Iterable[VolumeRecord] = (), last_id: int = 0, deleted: Iterable[int] = ()) -> None:
        self._records = {record.model: record for record in records}
        self._last_id = last_id
        self._deleted = tuple(deleted)  # their ids, oldest first

    def capture(self) -> Iterator[Row]:
        # As dicts: msgspec gives a struct of over 15 fields a longer header than 0.7.0 has written.
        rows: list[Row] = [
            ("volume", msgspec.to_builtins(record), 1 + sum(len(one.files) for one in record.copies))
            for record in self.records()
        ]
        rows += [("deleted-volume", one, 1) for one in self._deleted]
        if self._last_id:
            rows.append(("volume-id", self._last_id, 1))
        return iter(rows)

    def records(self) -> list[VolumeRecord]:
        return list(self._records.values())

    def held_by(self, node: NodeId) -> list[VolumeRecord]:
        return [record for record in self._records.values() if record.holder == node]

    def mirrored_by(self, node: NodeId) -> list[VolumeRecord]:
        """Those whose secondary it is."""
        return [record for record in self._records.values() if record.secondary == node]

    def find(self, model: str) -> VolumeRecord | None:
        return self._records.get(model)

    def get(self, model: str) -> VolumeRecord:
        """Raises NotFound."""
        if (record := self.find(model)) is None:
            raise NotFound(
                f"{model[:80]!r} has no volume: an app gets one when it first writes data, or from "
                "`idunno volume put NAME FOLDER`; see `idunno volume ls`"
            )
        return record

    def was_deleted(self, volume: int) -> bool:
        """A missing record does not prove that: the cluster may be restored from an older state."""
        return volume in self._deleted

    def new_id(self, now_ms: int) -> int:
        """It follows the time, so that a cluster that is restored from a backup repeats none."""
        self._last_id = max(self._last_id + 1, now_ms)
        return self._last_id

    def put(self, record: VolumeRecord) -> None:
        self._records[record.model] = record

    def remove(self, model: str) -> None:
        self._deleted = (*self._deleted, self._records.pop(model).id)[-DELETIONS_KEPT:]
