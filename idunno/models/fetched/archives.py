"""Writes fetched files as tar archives. Equal files give equal bytes, so they are sent once."""

from __future__ import annotations

import hashlib
import tarfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import stop_if_cancelled
from idunno.models.fetched.record import ARCHIVES_MAX, Index

ALONE_BYTES: Final = 16 * 10**6
"""A larger file gets its own archive, which stays the same when other files change."""
PIECE_BYTES: Final = 1024 * 1024
MODIFIED_S: Final = 946_684_800
"""The year 2000. A zip file cannot hold a time before 1980."""


@dataclass(frozen=True, slots=True)
class Added:
    """A file, link or folder that the start has added."""

    path: str  # normalised, and without a first slash
    content: Path | None = None  # a regular file on this machine; None for a link or a folder
    size: int = 0
    link: str = ""  # the target of a symbolic link
    mode: int = 0o755
    owner: tuple[int, int] = (0, 0)  # the user and the group, in a container
    modified_s: int = MODIFIED_S

    @property
    def is_folder(self) -> bool:
        return self.content is None and not self.link

    def pieces(self) -> Iterator[bytes]:
        """Raises OSError."""
        if self.content is not None:
            with self.content.open("rb") as file:
                while piece := file.read(PIECE_BYTES):
                    stop_if_cancelled()
                    yield piece


class Archive(NamedTuple):
    """A tar file on this machine."""

    digest: str  # its SHA-256, in hex
    path: Path


@dataclass(frozen=True, slots=True)
class FetchedFiles:
    """What a deploy stores for them."""

    index: Index
    archives: Sequence[Archive] = ()
    reused: Sequence[str] = ()  # the digests of archives that the cluster has


def write_archives(kept: Sequence[Added], folder: Path) -> list[Archive]:
    """The last one has all folders and links. Raises InvalidArgument, OSError."""
    by_size = sorted(kept, key=lambda one: (-one.size, one.path))
    alone = [one for one in by_size[: ARCHIVES_MAX - 1] if one.size >= ALONE_BYTES]
    groups = [*([one] for one in alone), by_size[len(alone) :]]
    return [write_archive(group, folder) for group in groups if group]


def write_archive(members: Iterable[Added], folder: Path) -> Archive:
    """Raises InvalidArgument, OSError."""
    hasher, unnamed = hashlib.sha256(), folder / "new.tar"
    with unnamed.open("wb") as file:
        for piece in _tar_pieces(members):
            hasher.update(piece)
            file.write(piece)
    digest = hasher.hexdigest()
    return Archive(digest, unnamed.replace(folder / f"{digest}.tar"))


def _tar_pieces(members: Iterable[Added]) -> Iterator[bytes]:
    for member in sorted(members, key=lambda one: one.path):
        yield header_of(member).tobuf(tarfile.PAX_FORMAT, "utf-8")
        written = 0
        for piece in member.pieces():
            written += len(piece)
            yield piece
        if written != member.size:
            raise InvalidArgument(f"{member.path} has changed while it was read: run the command again")
        yield bytes(-written % tarfile.BLOCKSIZE)
    yield bytes(tarfile.RECORDSIZE)  # so it is no small file, which has no blocks to reuse


def header_of(member: Added) -> tarfile.TarInfo:
    header = tarfile.TarInfo(member.path)
    header.size, header.mode, header.mtime = member.size, member.mode, member.modified_s
    header.uid, header.gid = member.owner
    if member.link:
        header.type, header.linkname = tarfile.SYMTYPE, member.link
    elif member.is_folder:
        header.type = tarfile.DIRTYPE
    return header
