"""Unpacks the archives of fetched files, which a deployer may have made by hand.

Links are only listed at first, and made after all files. So nothing is written through one.
"""

from __future__ import annotations

import os
import posixpath
import tarfile
from collections.abc import Callable, Mapping
from pathlib import Path, PurePosixPath
from typing import IO, Final, TypeAlias, cast

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import stop_if_cancelled
from idunno.models.fetched.archives import PIECE_BYTES
from idunno.models.fetched.record import FETCHED_FILES_MAX
from idunno.models.findings import Refusal

HEADER_BYTES_MAX: Final = 8 * 1024
HEADERS_BYTES_MAX: Final = 2 * 1024 * FETCHED_FILES_MAX
PATH_BYTES_MAX: Final = 1024
DEPTH_MAX: Final = 64

Place: TypeAlias = Callable[[str], Path]
"""Where a path of an archive belongs on this machine."""


class _Headers:
    """The archive for `tarfile`, which would read a header of any size into memory."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self.seek, self.tell = file, file.seek, file.tell
        self._left = HEADERS_BYTES_MAX

    def read(self, size: int) -> bytes:
        self._left -= size
        if not 0 <= size <= HEADER_BYTES_MAX or self._left < 0:
            raise unusable("the tar headers are too large")
        return self._file.read(size)


def unpack(archive: Path, place: Place) -> dict[str, str]:
    """Write the folders, and the files that do not exist yet. Returns the target of each link, as a
    path of the archive. Raises InvalidArgument, OSError."""
    links: dict[str, str] = {}
    seen: set[str] = set()
    try:
        with archive.open("rb") as file:
            tar = tarfile.TarFile(fileobj=cast(IO[bytes], _Headers(file)))
            while (member := tar.next()) is not None:
                vars(tar)["members"].clear()  # it would keep them all
                stop_if_cancelled()
                name = _checked(member.name)
                seen.update([name, *map(str, PurePosixPath(name).parents[:-1])])
                if len(seen) > FETCHED_FILES_MAX or tar.pax_headers:
                    raise unusable(f"an archive has more than {FETCHED_FILES_MAX:,} files, or a global header")
                if member.issym():
                    links[name] = _checked(posixpath.normpath(posixpath.join(name, "..", member.linkname)))
                else:
                    _write(file, member, place(name))
    except InvalidArgument:
        raise
    except (tarfile.TarError, ValueError, IndexError, RecursionError) as error:
        raise unusable(f"an archive is damaged ({error})") from None
    return links


def make_links(links: Mapping[str, str], place: Place) -> None:
    """Make those whose path is free. Raises InvalidArgument, OSError."""
    for name, target in links.items():
        if any(str(parent) in links for parent in PurePosixPath(name).parents):
            raise unusable(f"{name[:100]!r} is below a link")
        if prepare_path(path := place(name)):
            path.symlink_to(os.path.relpath(place(target), path.parent))


def prepare_path(path: Path) -> bool:
    """Make its parents. Returns False if something is in the way, such as a file of the project."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
    except (FileExistsError, NotADirectoryError):
        return False
    return not os.path.lexists(path)


def unusable(why: str) -> InvalidArgument:
    text = f"the version's fetched files cannot be used, because {why}: deploy it with `--fetch`"
    return Refusal.without_fetch(text)


def _checked(name: str) -> str:
    parts = name.split("/")
    if not {"", ".", ".."}.isdisjoint(parts) or "\0" in name:
        raise unusable(f"{name[:100]!r} is not a path inside their folder")
    if len(parts) > DEPTH_MAX or len(os.fsencode(name)) > PATH_BYTES_MAX:
        raise unusable(f"the path {name[:100]!r} is too long")
    return name


def _write(archive: IO[bytes], member: tarfile.TarInfo, path: Path) -> None:
    if member.issparse() or member.size < 0 or not (member.isdir() or member.isreg()):
        raise unusable(f"{member.name[:100]!r} is not a plain file, folder or symbolic link")
    if not prepare_path(path):
        return
    if member.isdir():
        path.mkdir()
        return
    archive.seek(member.offset_data)
    with path.open("xb") as file:
        while left := member.size - file.tell():
            stop_if_cancelled()
            if not file.write(archive.read(min(left, PIECE_BYTES))):
                raise unusable("an archive is cut off")
