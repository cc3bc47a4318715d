# Readers for a single image, and for archives of images.
#
# Rule 1: images are read one at a time: memory holds one member, not the archive.
# Rule 2: under the first release's rules, every member that is not hidden is a row. With
#         `filtered`, only likely inputs are (members.py), and their names are decoded for users.
# Rule 3: the links of a tar archive are its last rows. Releases up to 0.5.0 skip them, so the row
#         numbers in their jobs and manifests still mean the same files.
from __future__ import annotations

import os
import stat
import struct
import tarfile
import zipfile
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from gzip import BadGzipFile, GzipFile
from typing import IO, Final, NamedTuple, cast

from idunno.base.errors import InvalidArgument
from idunno.formats.archive_names import NUMBERED, PATHS_IN_COMMENTS, wanted
from idunno.formats.detection import GZIP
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
from idunno.inputs.images.links import MISSING, TARGET_BYTES_MAX, Entry, Links
from idunno.models.columns import listed

MEMBERS_MAX: Final = 1_000_000
"""The limit of an archive's members. Their index takes about 150 MB in the model process."""
TAR_GZ_BYTES_MAX: Final = 8 * 1024**3
"""The size limit of a decompressed .tar.gz. It has no index, and is read from its start."""
INDEX_BYTES_MAX: Final = 64 * 1024 * 1024
"""The size limit of a zip's index, which is read at once: MEMBERS_MAX names of 20 bytes."""

_UTF8: Final = 0x800  # the flag of a zip member whose name is UTF-8
_METHODS: Final = {9: "deflate64", 12: "bzip2", 14: "LZMA", 93: "zstd", 95: "XZ"}
_UNIX: Final = (3, 19)  # the systems whose zip members have a file mode: Unix and macOS
_SCAN_BYTES: Final = 1024**2
_NOT_IN_RANGE: Final = (
    "is not in the same split of this large shard: write smaller shards, or archive the files instead of their links, "
    "as with tar -h --hard-dereference"
)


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
    if _is_link(files[0]):
        raise InvalidArgument(f"{_readable(files[0])} in the zip archive is a symbolic link: archive the file itself")
    return archive.open(files[0])


def _is_link(member: zipfile.ZipInfo) -> bool:
    """Whether its content is only a path, as `zip -y` and macOS store a symbolic link."""
    return member.create_system in _UNIX and stat.S_IFMT(member.external_attr >> 16 & 0xFFFF) == stat.S_IFLNK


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
        targets = self._link_targets()
        self._members = [(ids[place], targets.get(members[place], members[place])) for place in places]

    def _link_targets(self) -> dict[zipfile.ZipInfo, zipfile.ZipInfo | Bad]:
        members = self._zip.infolist()
        if not any(map(_is_link, members)):
            return {}
        entries = list(map(self._entry, members))
        links = Links(entries)
        found = {members[place]: links.resolve(place) for place, entry in enumerate(entries) if entry.is_link}
        return {link: target if isinstance(target, Bad) else members[target] for link, target in found.items()}

    def _entry(self, member: zipfile.ZipInfo) -> Entry:
        if not _is_link(member):
            return Entry(_readable(member), "folder" if member.is_dir() else "file")
        if member.file_size > TARGET_BYTES_MAX:
            return Entry(_readable(member), "symbolic link")
        path = self._read_member(member, Budget())
        if isinstance(path, Bad):  # as a file, it gives the same error to each row that needs it
            return Entry(_readable(member), "file")
        return Entry(_readable(member), "symbolic link", from_zip(path.content.decode("cp437"), is_utf8=False))

    def count(self) -> int:
        return len(self._members)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        members = self._members[first:last]
        return Chunk([name for name, _ in members], (self._read_member(member, budget) for _, member in members))

    def _read_member(self, member: zipfile.ZipInfo | Bad, budget: Budget) -> EncodedImage | Bad:
        if isinstance(member, Bad):
            return member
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


class _Stored(NamedTuple):
    """Where a file's bytes are in a tar archive."""

    offset: int
    size: int
    runs: Sequence[tuple[int, int]] | None  # of a sparse file: the offset and size of each stored run


class _TarMember(NamedTuple):
    name: str
    content: _Stored | Bad


def tar_members(file: IO[bytes] | GzipFile, *, is_range: bool = False) -> Iterator[tuple[tarfile.TarInfo, int]]:
    """Each member, with the offset of its end. `is_range`: the file is a run of members from an
    archive, and has no end blocks. Raises InvalidArgument, tarfile.TarError."""
    bounded, end = _bounded(file, "tar archive"), 0
    with tarfile.open(fileobj=bounded, mode="r:") as archive:
        for seen, info in enumerate(iter(archive.next, None)):
            archive.members.clear()  # type: ignore[attr-defined] # tarfile keeps them all: 1 GB for a million
            if info.size < 0:
                raise InvalidArgument("the tar archive has a member of negative size")
            if seen >= MEMBERS_MAX:
                raise InvalidArgument(f"the archive has more than {MEMBERS_MAX} members: split it")
            yield info, (end := archive.offset)
    if not (is_range and bounded.tell() == end):
        _check_end(bounded, end)


def _check_end(file: IO[bytes], end: int) -> None:
    """tarfile also takes a damaged header or the file's end for the end of the archive, and ignores
    an archive that follows. Raises InvalidArgument, tarfile.ReadError."""
    if file.tell() == end:
        raise tarfile.ReadError(
            "it lacks the end blocks, so members may be missing: copy it again, or close its writer"
        )
    file.seek(end)  # in a compressed file, this step back may restart it
    if file.read(tarfile.BLOCKSIZE) != bytes(tarfile.BLOCKSIZE):
        raise tarfile.ReadError("it has a damaged or incomplete header")
    while rest := file.read(_SCAN_BYTES):
        file.seek(file.tell())  # checks the size limit
        blocks = (rest[at : at + tarfile.BLOCKSIZE] for at in range(0, len(rest), tarfile.BLOCKSIZE))
        if rest.count(0) < len(rest) and any(map(_begins_archive, blocks)):
            raise tarfile.ReadError("it has more members after its end: join archives with tar -A, not with cat")


def _begins_archive(block: bytes) -> bool:
    """Other bytes after the end are harmless: old writers leave the rest of their buffer there."""
    with suppress(tarfile.HeaderError):  # the oldest format has a checksum, but no magic
        return bool(tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape"))
    return b"ustar" in block or block.startswith(GZIP)


def tar_entry(info: tarfile.TarInfo) -> Entry:
    if info.islnk() or info.issym():
        return Entry(info.name, "hard link" if info.islnk() else "symbolic link", info.linkname)
    return Entry(info.name, "file" if info.isreg() else "folder" if info.isdir() else "other")


def _linked_members(entries: Sequence[Entry], stored: Sequence[_Stored], *, is_range: bool) -> list[_TarMember]:
    """In the order of their targets, so that a compressed archive is read only once more."""
    places = [place for place, entry in enumerate(entries) if entry.is_link and not entry.is_repeat]
    if not places:
        return []
    if not is_range:  # a link may be stored twice too, but the planner counts a range's one by one
        places = list({entries[place]: place for place in places}.values())
    missing = _NOT_IN_RANGE if is_range else MISSING
    targets = zip(places, map(Links(entries, missing).resolve, places), strict=True)
    ordered = sorted(targets, key=lambda pair: len(entries) if isinstance(pair[1], Bad) else pair[1])
    return [_TarMember(entries[link].name, to if isinstance(to, Bad) else stored[to]) for link, to in ordered]


class TarArchive(Reader):
    """kind "tar": plain or gzip. `note` names the skipped files.

    A .tar.gz is decompressed while it is read. Seeking backwards restarts from its beginning.
    """

    def __init__(self, path: str, *, filtered: bool = False, media: Media = IMAGES, is_range: bool = False) -> None:
        """`is_range`: as in `tar_members`."""
        self._bytes_max = media.bytes_max
        self._last_read: tuple[_Stored, EncodedImage | Bad] | None = None  # several links may need it
        self._raw = open(path, "rb")  # noqa: SIM115 - closed by close()
        try:
            compressed = self._raw.read(2) == GZIP
            self._raw.seek(0)
            self._file: IO[bytes] | GzipFile = GzipFile(fileobj=self._raw) if compressed else self._raw
            self._compressed = compressed
            self._members = self._index(filtered, media, is_range)
        except (tarfile.TarError, BadGzipFile, zlib.error, EOFError, OSError, ValueError, OverflowError) as error:
            self._raw.close()
            if isinstance(error, InvalidArgument):
                raise
            raise InvalidArgument(f"the input is not a tar archive, or it is truncated: {error}") from error

    def _index(self, filtered: bool, media: Media, is_range: bool) -> list[_TarMember]:
        entries, stored = list[Entry](), list[_Stored]()
        for info, _ in tar_members(self._file, is_range=is_range):
            entries.append(tar_entry(info))
            stored.append(_Stored(info.offset_data, info.size, cast("list[tuple[int, int]] | None", info.sparse)))
        files = [_TarMember(one.name, at) for one, at in zip(entries, stored, strict=True) if one.kind == "file"]
        if not filtered:
            return [_TarMember(valid(name), content) for name, content in files if wanted(name)]
        links = _linked_members(entries, stored, is_range=is_range)
        return self._choose([_TarMember(from_tar(name), content) for name, content in (*files, *links)], media)

    def _choose(self, members: list[_TarMember], media: Media) -> list[_TarMember]:
        places, self.note = choose([member.name for member in members], media)
        return [members[place] for place in places]

    def count(self) -> int:
        return len(self._members)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        members = self._members[first:last]
        return Chunk([m.name for m in members], (self._read_member(m.content, budget) for m in members))

    def _read_member(self, stored: _Stored | Bad, budget: Budget) -> EncodedImage | Bad:
        if isinstance(stored, Bad):
            return stored
        if stored.size > self._bytes_max:
            return Bad(f"has {stored.size} bytes: at most {self._bytes_max} are read")
        if self._compressed or stored.runs is not None:
            budget.spend(stored.size)
        if self._last_read is None or self._last_read[0] is not stored:
            self._last_read = stored, self._read_stored(stored)
        return self._last_read[1]

    def _read_stored(self, stored: _Stored) -> EncodedImage | Bad:
        runs = [(0, stored.size)] if stored.runs is None else [(at, size) for at, size in stored.runs if size]
        pieces, end = [], 0
        try:
            self._file.seek(stored.offset)
            for start, size in runs:
                if not end <= start <= start + size <= stored.size:
                    return Bad("is a sparse file with a damaged map")
                pieces += [bytes(start - end), self._file.read(size)]
                end = start + size
        except (BadGzipFile, zlib.error, EOFError, OSError) as error:
            return Bad(f"cannot be read from the archive: {error}")
        content = b"".join(filter(None, (*pieces, bytes(stored.size - end))))  # a single piece is not copied
        return EncodedImage(content) if len(content) == stored.size else Bad("is truncated")

    def close(self) -> None:
        self._file.close()
        self._raw.close()


class Shard(TarArchive):
    """Members of a dataset's WebDataset shard. Its rows' ids begin with the shard's `name`."""

    def __init__(self, path: str, name: str, media: Media, *, is_range: bool = False) -> None:
        self._name = name
        super().__init__(path, filtered=True, media=in_shards(media), is_range=is_range)

    def _choose(self, members: list[_TarMember], media: Media) -> list[_TarMember]:
        """The note names no member, so that all splits have the same one."""
        if others := sorted({extension(member.name) for member in members} & media.sidecars):
            self.note = f"skipped members that are not {media.name}: {listed([f'*.{one}' for one in others])}"
        return [member for member in members if is_input(member.name, media)]

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        chunk = super().read(first, last, Budget())  # a split may be a whole compressed shard
        return Chunk([f"{self._name}/{name}" for name in chunk.ids], chunk.rows)
