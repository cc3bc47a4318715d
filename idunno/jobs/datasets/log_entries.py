"""Reads the entries of a Delta table's log: which files took the place of which."""

from __future__ import annotations

import base64
import string
import uuid
import zlib
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.jobs.datasets.delta import LiveFile, Vector

_Z85_TO_BASE85: Final = str.maketrans(
    string.ascii_letters + ".-:+=^!/*?&<>()[]{}@%$#", string.ascii_letters.swapcase() + "!#$%&()*+-;<=>?@^_`{|}~"
)


class Move(NamedTuple):
    """Files that a commit has replaced. Their `partition` is empty, and a size of 0 is unknown."""

    removed: list[LiveFile]
    added: list[LiveFile]
    changes_data: bool  # else both have the same rows, of one partition


class LogEntry(NamedTuple):
    operation: str  # as its writer has named it
    moves: list[Move]


class _FileAction(msgspec.Struct, rename="camel"):
    path: str
    data_change: bool | None = None
    partition_values: dict[str, str | None] | None = None
    size: int | None = None
    deletion_vector: dict[str, Any] | None = None

    def file(self) -> LiveFile:
        vector = vector_of(self.deletion_vector) if self.deletion_vector else None
        return LiveFile(unquote(self.path), max(0, self.size or 0), [], vector)


class _CommitInfo(msgspec.Struct):
    operation: Any = None


class _Action(msgspec.Struct, rename="camel"):
    add: _FileAction | None = None
    remove: _FileAction | None = None
    commit_info: _CommitInfo | None = None


def parse_entry(url: str, content: bytes) -> LogEntry:
    """Raises InvalidArgument."""
    try:
        actions = msgspec.json.Decoder(_Action).decode_lines(content)
        removes, adds = [one.remove for one in actions if one.remove], [one.add for one in actions if one.add]
        moves = [*_data_change(removes, adds), *_rearrangements(removes, adds)]
    except (msgspec.MsgspecError, RecursionError, ValueError, LookupError, TypeError, AttributeError) as error:
        raise InvalidArgument(f"{url} cannot be read ({error}): restore it, or copy it again") from error
    return LogEntry(next((str(one.commit_info.operation) for one in actions if one.commit_info), ""), moves)


def _data_change(removes: Sequence[_FileAction], adds: Sequence[_FileAction]) -> Iterator[Move]:
    removed, added = ([one.file() for one in side if one.data_change is not False] for side in (removes, adds))
    if removed or added:
        yield Move(removed, added, changes_data=True)


def _rearrangements(removes: Sequence[_FileAction], adds: Sequence[_FileAction]) -> Iterator[Move]:
    """One for each partition. If a removal does not name its partition, its folder tells."""
    moves: dict[object, Move] = defaultdict(lambda: Move([], [], changes_data=False))
    of_folders: dict[str, object] = {}
    for add in (one for one in adds if one.data_change is False):
        moves[_partition(add)].added.append(add.file())
        of_folders[add.path.rpartition("/")[0]] = _partition(add)
    only = next(iter(moves)) if len(moves) == 1 else None
    for remove in (one for one in removes if one.data_change is False):
        partition = _partition(remove) or of_folders.get(remove.path.rpartition("/")[0], only)
        moves[partition].removed.append(remove.file())
    if None not in moves:  # else it is not known where the rows of some file went
        yield from (move for move in moves.values() if move.removed and move.added)


def _partition(action: _FileAction) -> object:
    return tuple(sorted((key, text or "") for key, text in (action.partition_values or {}).items()))


def vector_of(descriptor: Mapping[str, Any]) -> Vector:
    """The place of a vector with its length before it, and its checksum after it."""
    kind, text, size = descriptor["storageType"], descriptor["pathOrInlineDv"], descriptor["sizeInBytes"]
    if kind == "i":
        return Vector("", inline=framed(_z85(text)[:size]))
    if kind == "u":
        path = f"{text[:-20]}/deletion_vector_{uuid.UUID(bytes=_z85(text[-20:]))}.bin".removeprefix("/")
    else:
        path = unquote(text)
    start = descriptor.get("offset") or 1  # after the version of the file's format
    return Vector(path, start, start + size + 8)


def _z85(text: str) -> bytes:
    return base64.b85decode(text.translate(_Z85_TO_BASE85))


def framed(bitmap: bytes) -> bytes:
    return len(bitmap).to_bytes(4) + bitmap + zlib.crc32(bitmap).to_bytes(4)
