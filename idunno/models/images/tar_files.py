"""Reads the members of an image's tar file in bounded memory. Nothing is extracted."""

from __future__ import annotations

import gzip
import io
import posixpath
import stat
import tarfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final, NamedTuple, cast

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import stop_if_cancelled
from idunno.models.images.config import DOCUMENT_BYTES_MAX, check_size, compression_of, damaged

MEMBERS_MAX: Final = 10_000
"""An image has at most four for each layer."""
DOCUMENTS_BYTES_MAX: Final = 32 * 10**6
HEADER_BYTES_MAX: Final = 8 * 1024
LINKS_MAX: Final = 8
ROOT_FOLDERS: Final = frozenset((".dockerenv", "bin", "dev", "etc", "lib", "proc", "usr"))
"""They show that a tar file holds a root file system."""
HOW_TO_SAVE: Final = "write one with `docker save -o FILE IMAGE` or `podman save -o FILE IMAGE`"


class Member(NamedTuple):
    """Where a file's bytes are in the tar file, and how they are compressed."""

    offset: int
    size: int
    compression: str


@contextmanager
def open_tar(path: Path) -> Iterator[IO[bytes]]:
    """The tar file, which may be gzipped. Seeking backwards in such a file starts it over, so read
    members in the order of their offsets. Raises InvalidArgument, OSError."""
    if not stat.S_ISREG(path.stat().st_mode):
        raise InvalidArgument(f"a saved image must be a regular file: {HOW_TO_SAVE}")
    with path.open("rb") as file:
        compression = compression_of(file.peek())
        if compression not in ("", "gzip"):
            raise InvalidArgument(f"the file is compressed with {compression}: run `{compression} -d` on it first")
        yield cast(IO[bytes], gzip.GzipFile(fileobj=file)) if compression else file


@contextmanager
def reporting_damage() -> Iterator[None]:
    """Turn the errors of decoders into InvalidArgument."""
    try:
        yield
    except InvalidArgument:
        raise
    except (tarfile.TarError, gzip.BadGzipFile, zlib.error, EOFError, ValueError, IndexError, RecursionError) as error:
        raise damaged(str(error)) from None


class MemberReader(io.BufferedIOBase):
    """A member as a file. Closing it leaves the tar file open."""

    def __init__(self, tar: IO[bytes], member: Member) -> None:
        self._tar, self._left = tar, member.size
        tar.seek(member.offset)

    def readable(self) -> bool:
        return True

    def read(self, size: int | None = -1, /) -> bytes:
        wanted = self._left if size is None or size < 0 else min(size, self._left)
        piece = self._tar.read(wanted)
        if len(piece) < wanted:
            raise damaged("unexpected end of data")
        self._left -= wanted
        return piece


class _Headers:
    """The tar file for `tarfile`, which would read a header of any size into memory."""

    def __init__(self, tar: IO[bytes]) -> None:
        self._tar, self.seek, self.tell = tar, tar.seek, tar.tell
        self._left = DOCUMENTS_BYTES_MAX

    def read(self, size: int) -> bytes:
        self._left -= size
        if not 0 <= size <= HEADER_BYTES_MAX or self._left < 0:
            raise damaged("its tar headers are too large")
        return self._tar.read(size)


class Contents:
    """The members of a tar file, and the content of those that may be JSON documents. It is read in
    one pass. Raises InvalidArgument, OSError."""

    def __init__(self, tar: IO[bytes]) -> None:
        self._members: dict[str, Member] = {}
        self._links: dict[str, str] = {}
        self._documents: dict[Member, bytes] = {}
        self._documents_bytes = 0
        with reporting_damage():
            for count, header in enumerate(_headers_of(tar), 1):
                stop_if_cancelled()
                if count > MEMBERS_MAX:
                    raise InvalidArgument(f"no saved image has more than {MEMBERS_MAX:,} files: {HOW_TO_SAVE}")
                self._add(tar, header)

    def find(self, name: str) -> Member | None:
        """`docker save` writes a repeated layer as a link."""
        name = posixpath.normpath(name)
        for _ in range(LINKS_MAX):
            name = self._links.get(name, name)
        return self._members.get(name)

    def member(self, name: str) -> Member:
        if (member := self.find(name)) is None:
            raise damaged(f"{name} is missing")
        return member

    def document(self, name: str) -> bytes:
        if (content := self._documents.get(self.member(name))) is None:
            raise damaged(f"{name} is no JSON document of at most {DOCUMENT_BYTES_MAX // 10**6} MB")
        return content

    def _add(self, tar: IO[bytes], header: tarfile.TarInfo) -> None:
        name = posixpath.normpath(header.name)
        if name.partition("/")[0] in ROOT_FOLDERS:
            raise InvalidArgument(f"this is a file system, as from `docker export`, and no image: {HOW_TO_SAVE}")
        if header.size < 0:
            raise damaged(f"{name} has a negative size")
        check_size(header.offset_data + header.size)
        if header.issym():
            self._links[name] = posixpath.normpath(posixpath.join(posixpath.dirname(name), header.linkname))
        elif header.islnk():
            self._links[name] = posixpath.normpath(header.linkname)
        elif header.isreg():
            self._members[name] = self._read_start(tar, header)

    def _read_start(self, tar: IO[bytes], header: tarfile.TarInfo) -> Member:
        start = tar.read(min(header.size, tarfile.BLOCKSIZE))
        member = Member(header.offset_data, header.size, compression_of(start))
        if start.lstrip().startswith((b"{", b"[")) and member.size <= DOCUMENT_BYTES_MAX:
            self._documents_bytes += member.size
            if self._documents_bytes > DOCUMENTS_BYTES_MAX:
                raise InvalidArgument(
                    f"the file has more than {DOCUMENTS_BYTES_MAX // 10**6} MB of JSON: save one image for one platform"
                )
            self._documents[member] = start + tar.read(member.size - len(start))
        return member


def _headers_of(tar: IO[bytes]) -> tarfile.TarFile:
    try:
        return tarfile.TarFile(fileobj=cast(IO[bytes], _Headers(tar)))
    except tarfile.ReadError:
        raise InvalidArgument(f"this is no tar file with an image: {HOW_TO_SAVE}") from None
