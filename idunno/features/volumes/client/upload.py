"""Reads a local folder as a copy of a volume. All functions raise InvalidArgument and OSError."""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import escaped, some_of
from idunno.formats import volume_copies as copies
from idunno.formats.volume_copies import Entry
from idunno.sdfs.client.upload import Source

BYTES_MAX: Final = 32 * 10**9
"""An upload is one stored file."""


def entries_of(top: Path, limit: int) -> list[Entry]:
    """Each folder comes before its entries. `limit`: that of the volume."""
    whose = "the volume" if limit <= BYTES_MAX else "an upload"
    entries, size, limit = [Entry("", copies.FOLDER)], 0, min(limit, BYTES_MAX)
    first_paths: dict[tuple[int, int], str] = {}
    for folder in (one for one in entries if one.kind == copies.FOLDER):
        for path in sorted((top / folder.path).iterdir()):
            status = path.lstat()
            entry = _entry(path, path.relative_to(top).as_posix(), status)
            if entry.kind == copies.FILE and status.st_nlink > 1:
                first = first_paths.setdefault((status.st_dev, status.st_ino), entry.path)
                entry = entry if first == entry.path else entry._replace(kind=copies.HARD_LINK, size=0, target=first)
            entries.append(entry)
            allocated = getattr(status, "st_blocks", entry.size) * 512  # Windows does not tell
            size += max(copies.ENTRY_BYTES, min(entry.size, allocated))
            if size > limit:
                raise InvalidArgument(
                    f"{top} has over {limit / 1e6:,g} MB, the limit of {whose}: see `idunno docs volumes`"
                )
    return entries


def layout_warnings(top: Path, entries: Sequence[Entry], places: Sequence[str], *, keeps: bool) -> Iterator[str]:
    """`places`: where the volume has its paths. `keeps`: the app gets all other files too."""
    present = {entry.path for entry in entries if entry.kind != copies.LINK}
    lacking = [place for place in places if place not in present]
    if places and lacking == list(places):
        raise InvalidArgument(
            f"{top} has none of the volume's paths: name the folder that contains {escaped(some_of(lacking))}, "
            "like the one that `idunno volume get` writes"
        )
    if lacking:
        yield f"{top} lacks {escaped(some_of(lacking))}, so the app loses what it has there"
    if keeps:
        return
    beginnings = tuple(place + separator for place in places for separator in "/-.")  # also app.db-wal
    needed = {*places, *(str(parent) for place in places for parent in PurePosixPath(place).parents), ""}
    if unseen := [one.path for one in entries if one.path not in needed and not one.path.startswith(beginnings)]:
        yield f"these are stored, but the app sees only the volume's paths: {escaped(some_of(unseen))}"


def source_of(top: Path, entries: Sequence[Entry]) -> Source:
    chunks, buffer = _chunks(top, entries), bytearray()

    def read(length: int) -> bytes:
        while len(buffer) < length and (chunk := next(chunks, b"")):
            buffer.extend(chunk)
        data = bytes(buffer[:length])
        del buffer[:length]
        return data

    return lambda length: asyncio.to_thread(read, length)


def _entry(path: Path, name: str, status: os.stat_result) -> Entry:
    entry = Entry(name, copies.FILE, status.st_mode & 0o777, modified_ns=status.st_mtime_ns)
    if stat.S_ISREG(status.st_mode):
        return entry._replace(size=status.st_size)
    if stat.S_ISDIR(status.st_mode):
        return entry._replace(kind=copies.FOLDER)
    if not stat.S_ISLNK(status.st_mode):
        raise InvalidArgument(f"{path} is a socket, pipe or device: remove it")
    link = entry._replace(kind=copies.LINK, target=os.readlink(path))
    if not copies.stays_inside(link):
        raise InvalidArgument(f"{path} is a link that leads out of the folder: replace it with its target")
    return link


def _chunks(top: Path, entries: Sequence[Entry]) -> Iterator[bytes]:
    yield copies.MAGIC
    for entry in entries:
        yield from copies.encoded(entry, _pieces(top / entry.path, entry))
    yield copies.END


def _pieces(path: Path, entry: Entry) -> Iterator[tuple[int, bytes]]:
    """A piece of zeros becomes a hole."""
    with path.open("rb") as file:
        for offset in range(0, entry.size, copies.PIECE_BYTES_MAX):
            data = file.read(copies.PIECE_BYTES_MAX)
            if data != bytes(len(data)):
                yield offset, data
        status = os.fstat(file.fileno())
    if (status.st_size, status.st_mtime_ns) != (entry.size, entry.modified_ns):
        raise InvalidArgument(f"{path} has changed during the upload: stop the program that writes it, and try again")
