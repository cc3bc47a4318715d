"""The format of a volume's copy. It needs only the standard library.

After MAGIC, each entry is a line of JSON, and an empty line ends the copy. A folder comes before
its entries. A file's line is followed by its pieces, each with its offset and length, and then by
an empty piece. So a hole takes no room, which Python's tarfile cannot do.
"""

from __future__ import annotations

import json
import os
import posixpath
import struct
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple, TypeAlias

from idunno.base.errors import Corrupt, InvalidArgument

MAGIC: Final = b"idunno volume 1\n"
END: Final = b"\n"
PIECE_BYTES_MAX: Final = 1024 * 1024
LINE_BYTES_MAX: Final = 64 * 1024
FOLDER, FILE, LINK, HARD_LINK = "folder", "file", "link", "hard link"
NO_ID: Final = -1
"""The owner of a file that no container has written."""
PLACES_FILE: Final = ".idunno-paths"
"""In a volume's top folder: where each of its paths is stored."""
DELETED_FILE: Final = ".idunno-deleted"
"""Likewise: the shipped files that its app has deleted."""
ENTRY_BYTES: Final = 4 * 1024
"""The least that a file counts for, so that the size limit also bounds their number."""
_PIECE: Final = struct.Struct(">QI")
Count: TypeAlias = Callable[[int], None]
"""Gets the bytes that are about to be added to a folder, and may raise."""


class Entry(NamedTuple):
    """A folder, file or link of a volume."""

    path: str  # "": the top folder
    kind: str
    mode: int = 0o700
    user: int = NO_ID  # both as a container sees them
    group: int = NO_ID
    modified_ns: int = 0
    size: int = 0
    target: str = ""  # of a link; of a hard link, the path of an earlier file


def encoded(entry: Entry, pieces: Iterable[tuple[int, bytes]] = ()) -> Iterator[bytes]:
    """`pieces`: the data of a file, by offset."""
    yield json.dumps(entry).encode() + b"\n"
    if entry.kind == FILE:
        for offset, data in pieces:
            yield _PIECE.pack(offset, len(data)) + data
        yield _PIECE.pack(0, 0)


def extract(source: BinaryIO, folder: str | Path) -> list[str]:
    """Write a copy into a new or empty folder of a user. Returns the links that are left out,
    because they lead out of it. Raises InvalidArgument, Corrupt and OSError."""
    top, left_out = Path(folder), []
    top.mkdir(parents=True, exist_ok=True)
    if any(top.iterdir()):
        raise InvalidArgument(f"{top} is not empty: name a new folder")
    for entry in unpack(source, top):
        path = top / entry.path
        if entry.kind == FILE:
            path.chmod(entry.mode & 0o755 | 0o600)
            os.utime(path, ns=(entry.modified_ns, entry.modified_ns))
        elif entry.kind == LINK and stays_inside(entry):
            path.symlink_to(entry.target)
        elif entry.kind == LINK:
            left_out.append(entry.path)
    (top / PLACES_FILE).unlink(missing_ok=True)
    return left_out


def unpack(source: BinaryIO, top: Path, count: Count = lambda added: None) -> Iterator[Entry]:
    """Create each entry in the empty folder, and yield it. Symbolic links, owners, modes and times
    are left to the caller. Raises Corrupt and OSError."""
    if source.read(len(MAGIC)) != MAGIC:
        raise _damaged("it has an unknown format")
    kinds = {"": FOLDER}
    while (line := source.readline(LINE_BYTES_MAX)) != END:
        entry = _parsed(line)
        if (entry.path, entry.kind) != ("", FOLDER):
            _check_path(entry.path, kinds)
            count(ENTRY_BYTES)
            _create(entry, top, source, kinds, count)
            kinds[entry.path] = entry.kind
        yield entry


def _parsed(line: bytes) -> Entry:
    try:
        entry = Entry(*json.loads(line))
    except (ValueError, TypeError, RecursionError):
        raise _damaged("an entry is missing or incomplete") from None
    if list(map(type, entry)) != list(map(type, Entry("", ""))) or "\0" in entry.path + entry.target:
        raise _damaged("an entry is invalid")
    return entry


def _check_path(path: str, kinds: dict[str, str]) -> None:
    """Its parent must be a folder that this copy has created, so no link is followed."""
    parent, name = posixpath.split(path)
    is_one_name = name not in ("", "..") and Path(name).name == name  # Windows has other separators
    if kinds.get(parent) != FOLDER or not is_one_name or path in kinds:
        raise _damaged(f"{path[:80]!r} is no new path in one of its folders")


def _create(entry: Entry, top: Path, source: BinaryIO, kinds: dict[str, str], count: Count) -> None:
    path = top / entry.path
    if entry.kind == FOLDER:
        path.mkdir()
    elif entry.kind == FILE:
        with path.open("xb") as file:
            _copy_pieces(source, file, entry.size, count)
    elif entry.kind == HARD_LINK and kinds.get(entry.target) == FILE:
        os.link(top / entry.target, path)
    elif entry.kind != LINK:
        raise _damaged("an entry is invalid")


def _copy_pieces(source: BinaryIO, file: BinaryIO, size: int, count: Count) -> None:
    counted = ENTRY_BYTES
    while True:
        offset, length = _PIECE.unpack(_read(source, _PIECE.size))
        if length > PIECE_BYTES_MAX or offset + length > size:
            raise _damaged("a file has more data than its size")
        if not length:
            file.truncate(size)
            return
        count(max(length, ENTRY_BYTES) - counted)
        counted = 0
        file.seek(offset)
        file.write(_read(source, length))


def _read(source: BinaryIO, length: int) -> bytes:
    if len(data := source.read(length)) < length:
        raise _damaged("it ends within a file")
    return data


def stays_inside(link: Entry) -> bool:
    """A `..` after a name does not count as inside, since that name may be another link."""
    target = Path(link.target)
    ups = target.parts.count("..")
    return not target.anchor and ".." not in target.parts[ups:] and ups <= link.path.count("/")


def _damaged(why: str) -> Corrupt:
    return Corrupt(f"the copy of the volume cannot be read, because {why}: use another copy")
