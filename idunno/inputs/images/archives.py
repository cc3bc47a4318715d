# Readers for a single image, and for archives of images.
#
# Rule 1: images are read one at a time: memory holds one member, not the archive.
# Rule 2: under the first release's rules, every member that is not hidden is a row. With
#         `filtered`, only likely inputs are (members.py), and their names are decoded for users.
from __future__ import annotations

import os
import struct
import tarfile
import zipfile
import zlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from gzip import BadGzipFile, GzipFile
from typing import IO, Final, cast

from idunno.base.errors import InvalidArgument
from idunno.formats.archive_names import NUMBERED, PATHS_IN_COMMENTS, wanted
from idunno.formats.members import (
    IMAGES,
    Media,
    choose,
    extension,
    from_tar,
    from_zip,
    in_shards,
    is_input,
    is_table,
    is_user_file,
    valid,
)
from idunno.inputs.common.rows import Bad, Budget, Chunk, EncodedImage, Reader, RowId
from idunno.models.columns import listed

MEMBERS_MAX: Final = 1_000_000
"""The limit of an archive's members. Their index takes about 150 MB in the model process."""
TAR_GZ_BYTES_MAX: Final = 8 * 1024**3
"""The size limit of a decompressed .tar.gz. It has no index, and is read from its start."""
INDEX_BYTES_MAX: Final = 64 * 1024 * 1024
"""The size limit of a zip's index, which is read at once: MEMBERS_MAX names of 20 bytes."""

_UTF8: Final = 0x800  # the flag of a zip member whose name is UTF-8
_METHODS: Final = {9: "deflate64", 12: "bzip2", 14: "LZMA", 93: "zstd", 95: "XZ"}


class OneImage(Reader):
    """kind "image": one file, one row."""

    def __init__(self, path: str, *, media: Media = IMAGES) -> None:
        self._path, self._bytes_max = path, media.bytes_max

    def count(self) -> int:
        return 1

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        with open(self._path, "rb") as file:
            content = file.read(min(os.path.getsize(self._path), self._bytes_max) + 1)
        if len(content) > self._bytes_max:
            return Chunk([0], [Bad(f"has more than {self._bytes_max} bytes")])
        return Chunk([0], [EncodedImage(content)])


class _BoundedReader:
    """A file for zipfile and tarfile, with a limit on each read.

    Both read a header or an index at once, whatever length the archive declares.
    """

    def __init__(self, file: IO[bytes] | GzipFile, what: str) -> None:
        self._file, self._what = file, what

    def read(self, size: int = -1) -> bytes:
        if size > INDEX_BYTES_MAX:
            raise InvalidArgument(f"the {self._what} has a header of {size} bytes: at most {INDEX_BYTES_MAX} are read")
        return self._file.read(INDEX_BYTES_MAX if size < 0 else size)

    def seek(self, offset: int, whence: int = 0) -> int:
        if offset > TAR_GZ_BYTES_MAX and isinstance(self._file, GzipFile):
            raise InvalidArgument(f"the {self._what} expands to more than {TAR_GZ_BYTES_MAX} bytes: use a zip")
        return self._file.seek(offset, whence)

    def tell(self) -> int:
        return self._file.tell()

    def seekable(self) -> bool:
        return True

    def close(self) -> None:
        return


def _bounded(file: IO[bytes] | GzipFile, what: str) -> IO[bytes]:
    return cast(IO[bytes], _BoundedReader(file, what))


def open_zip(file: IO[bytes]) -> zipfile.ZipFile:
    """The zip archive that `file` holds. Its index is bounded. Raises InvalidArgument."""
    try:
        archive = zipfile.ZipFile(_bounded(file, "zip archive"))
    except InvalidArgument:
        raise
    except (zipfile.BadZipFile, NotImplementedError, ValueError, OSError, struct.error) as error:
        raise InvalidArgument(f"the input is not a zip archive, or it is truncated: {error}") from error
    if len(archive.infolist()) > MEMBERS_MAX:
        raise InvalidArgument(f"the zip archive has more than {MEMBERS_MAX} members: split it")
    return archive


def only_table(archive: zipfile.ZipFile) -> IO[bytes] | None:
    """The content of the archive's only file, if that is a table or text. Raises InvalidArgument if
    it cannot be extracted."""
    files = [member for member in archive.infolist() if is_user_file(_readable(member))]
    if len(files) != 1 or not is_table(files[0].filename):
        return None
    if why := _why_unreadable(files[0]):
        raise InvalidArgument(f"{_readable(files[0])} in the zip archive {why}")
    return archive.open(files[0])


def _readable(member: zipfile.ZipInfo) -> str:
    return from_zip(member.filename, is_utf8=bool(member.flag_bits & _UTF8))


def _why_unreadable(member: zipfile.ZipInfo) -> str:
    """Why the member cannot be extracted; "" if it can."""
    if member.flag_bits & 0x1:
        return "is encrypted: archive it without a password"
    if member.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
        how = _METHODS.get(member.compress_type, f"method {member.compress_type}")
        return f"is compressed by {how}, which is not supported: use deflate or none"
    return ""


class ZipArchive(Reader):
    """kind "zip": members stored or deflated. `note` names the skipped files."""

    def __init__(self, path: str, *, filtered: bool = False, media: Media = IMAGES) -> None:
        self._bytes_max = media.bytes_max
        self._file = open(path, "rb")  # noqa: SIM115 - closed by close()
        try:
            self._zip = open_zip(self._file)
            members = [member for member in self._zip.infolist() if not member.is_dir()]
            listed = self._zip.comment == PATHS_IN_COMMENTS  # a list of paths: the user named each of them
            if not filtered:
                members = [member for member in members if wanted(member.filename)]
            names = [_readable(member) if filtered else valid(member.filename) for member in members]
            if listed:
                paths = (member.comment.decode(errors="replace") for member in members)
                names = [path or name for path, name in zip(paths, names, strict=True)]
            places: Sequence[int] = range(len(members))
            if filtered and not listed:
                places, self.note = choose(names, media)
        except InvalidArgument:
            self._file.close()
            raise
        ids: Sequence[RowId] = range(len(names)) if filtered and self._zip.comment == NUMBERED else names
        self._members = [(ids[place], members[place]) for place in places]

    def count(self) -> int:
        return len(self._members)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        members = self._members[first:last]
        return Chunk([name for name, _ in members], (self._read_member(member, budget) for _, member in members))

    def _read_member(self, member: zipfile.ZipInfo, budget: Budget) -> EncodedImage | Bad:
        if why := _why_unreadable(member):
            return Bad(why)
        if member.file_size > self._bytes_max:
            return Bad(f"has {member.file_size} bytes, more than {self._bytes_max}")
        budget.spend(member.file_size - member.compress_size)
        try:
            with self._zip.open(member) as content:
                # Read no more than the index declares, even if the compressed bytes give more.
                return EncodedImage(content.read(member.file_size))
        except (zipfile.BadZipFile, zlib.error, EOFError, OSError, NotImplementedError, ValueError) as error:
            return Bad(f"cannot be read from the archive: {error}")

    def close(self) -> None:
        self._zip.close()
        self._file.close()


@dataclass(frozen=True, slots=True)
class _TarMember:
    name: str
    offset: int
    size: int


def tar_files(file: IO[bytes] | GzipFile) -> Iterator[tuple[tarfile.TarInfo, int]]:
    """Each regular member, with the offset of its end. Raises InvalidArgument, tarfile.TarError."""
    with tarfile.open(fileobj=_bounded(file, "tar archive"), mode="r:") as archive:
        for seen, info in enumerate(iter(archive.next, None)):
            archive.members.clear()  # type: ignore[attr-defined] # tarfile keeps them all: 1 GB for a million
            if info.size < 0:
                raise InvalidArgument("the tar archive has a member of negative size")
            if seen >= MEMBERS_MAX:
                raise InvalidArgument(f"the archive has more than {MEMBERS_MAX} members: split it")
            if info.isreg():
                yield info, archive.offset
        # tarfile takes a damaged header for the end, and ignores an archive that follows another.
        is_cut, rest = file.tell() % tarfile.BLOCKSIZE, file.read(2 * tarfile.RECORDSIZE)
        if is_cut or any(rest[: tarfile.BLOCKSIZE]) or b"ustar" in rest:
            raise tarfile.ReadError("it has a damaged header, or more members after its end")


class TarArchive(Reader):
    """kind "tar": plain or gzip. `note` names the skipped files.

    A .tar.gz is decompressed while it is read. Seeking backwards restarts from its beginning.
    """

    def __init__(self, path: str, *, filtered: bool = False, media: Media = IMAGES) -> None:
        self._bytes_max = media.bytes_max
        self._raw = open(path, "rb")  # noqa: SIM115 - closed by close()
        try:
            compressed = self._raw.read(2) == b"\x1f\x8b"
            self._raw.seek(0)
            self._file: IO[bytes] | GzipFile = GzipFile(fileobj=self._raw) if compressed else self._raw
            self._compressed = compressed
            self._members = self._index(filtered, media)
        except (tarfile.TarError, BadGzipFile, zlib.error, EOFError, OSError, ValueError, OverflowError) as error:
            self._raw.close()
            if isinstance(error, InvalidArgument):
                raise
            raise InvalidArgument(f"the input is not a tar archive, or it is truncated: {error}") from error

    def _index(self, filtered: bool, media: Media) -> list[_TarMember]:
        members: list[_TarMember] = []
        for info, _ in tar_files(self._file):
            if filtered or wanted(info.name):
                # The bytes of a sparse member are not contiguous, so it is reported as too large.
                size = self._bytes_max + 1 if info.issparse() else info.size
                name = from_tar(info.name) if filtered else valid(info.name)
                members.append(_TarMember(name, info.offset_data, size))
        return self._choose(members, media) if filtered else members

    def _choose(self, members: list[_TarMember], media: Media) -> list[_TarMember]:
        places, self.note = choose([member.name for member in members], media)
        return [members[place] for place in places]

    def count(self) -> int:
        return len(self._members)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        members = self._members[first:last]
        return Chunk([m.name for m in members], (self._read_member(m, budget) for m in members))

    def _read_member(self, member: _TarMember, budget: Budget) -> EncodedImage | Bad:
        if member.size > self._bytes_max:
            return Bad(f"has {member.size} bytes or is sparse: at most {self._bytes_max} are read")
        if self._compressed:
            budget.spend(member.size)
        try:
            self._file.seek(member.offset)
            content = self._file.read(member.size)
        except (BadGzipFile, zlib.error, EOFError, OSError) as error:
            return Bad(f"cannot be read from the archive: {error}")
        return EncodedImage(content) if len(content) == member.size else Bad("is truncated")

    def close(self) -> None:
        self._file.close()
        self._raw.close()


class Shard(TarArchive):
    """Members of a dataset's WebDataset shard. Its rows' ids begin with the shard's `name`."""

    def __init__(self, path: str, name: str, media: Media) -> None:
        self._name = name
        super().__init__(path, filtered=True, media=in_shards(media))

    def _choose(self, members: list[_TarMember], media: Media) -> list[_TarMember]:
        """The note names no member, so that all splits have the same one."""
        if others := sorted({extension(member.name) for member in members} & media.sidecars):
            self.note = f"skipped members that are not {media.name}: {listed([f'*.{one}' for one in others])}"
        return [member for member in members if is_input(member.name, media)]

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        chunk = super().read(first, last, Budget())  # a split may be a whole compressed shard
        return Chunk([f"{self._name}/{name}" for name in chunk.ids], chunk.rows)
