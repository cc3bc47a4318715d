# Reads compressed files, and converts other encodings to UTF-8.
#
# Rule 1: a file is converted while it is read. Seeking backwards restarts from its beginning.
from __future__ import annotations

import codecs
import io
import zipfile
import zlib
from collections.abc import Callable, Iterator
from gzip import BadGzipFile, GzipFile
from typing import IO, Final, cast

from idunno.base.errors import InvalidArgument
from idunno.formats.detection import GZIP, ZSTD, zstd_pieces

DOCUMENT_BYTES_MAX: Final = 256 * 1024 * 1024
"""The size limit of a file that must be in memory as a whole."""
_BOMS: Final = (
    (codecs.BOM_UTF8, ""),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # its prefix is the BOM of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
DAMAGE_ERRORS: Final = (BadGzipFile, zlib.error, EOFError, zipfile.BadZipFile, NotImplementedError)
"""Raised for truncated or damaged compressed files, also in mid-stream."""
_SAMPLE: Final = 64 * 1024


def read_all(file: IO[bytes], what: str, instead: str) -> bytes:
    """The rest of a file. Raises InvalidArgument if it is too large."""
    content = file.read(DOCUMENT_BYTES_MAX + 1)
    if len(content) > DOCUMENT_BYTES_MAX:
        raise InvalidArgument(f"the {what} has more than {DOCUMENT_BYTES_MAX >> 20} MiB: {instead}")
    return content


def decompressed(file: IO[bytes]) -> IO[bytes]:
    """The content of a gzip or zstd file; any other file as it is."""
    magic = file.read(4)
    file.seek(0)
    if magic.startswith(GZIP):
        return cast(IO[bytes], GzipFile(fileobj=file, mode="rb"))
    return _converted(file, lambda: zstd_pieces(file)) if magic in ZSTD else file


def text(file: IO[bytes]) -> IO[bytes]:
    """`file` as UTF-8 with lines that end in "\\n", at its first character."""
    start = file.tell()
    sample = file.read(_SAMPLE)
    for bom, encoding in _BOMS:
        if sample.startswith(bom):
            file.seek(start + len(bom))
            return _recode(file, encoding) if encoding else file
    file.seek(start)
    pairs = len(sample) // 2
    for odd, encoding in ((1, "utf-16-le"), (0, "utf-16-be")):
        if pairs and sample[odd::2].count(0) * 2 > pairs and not sample[1 - odd :: 2].count(0):
            return _recode(file, encoding)
    if b"\r" in (lines := sample.removesuffix(b"\r\n").removesuffix(b"\n")) and b"\n" not in lines:
        return _converted(file, lambda: (piece.replace(b"\r", b"\n") for piece in _pieces(file)))
    return file


def _pieces(file: IO[bytes]) -> Iterator[bytes]:
    return iter(lambda: file.read(_SAMPLE), b"")


def _recode(file: IO[bytes], encoding: str) -> IO[bytes]:
    def make() -> Iterator[bytes]:
        try:
            yield from map(str.encode, codecs.iterdecode(_pieces(file), encoding))
        except UnicodeError as error:
            raise InvalidArgument(f"the input is not valid {encoding.upper()}: {error}") from error

    return _converted(file, make)


def _converted(file: IO[bytes], make: Callable[[], Iterator[bytes]]) -> IO[bytes]:
    return cast(IO[bytes], io.BufferedReader(_Converted(file, make), _SAMPLE))


class _Converted(io.RawIOBase):
    def __init__(self, file: IO[bytes], make: Callable[[], Iterator[bytes]]) -> None:
        self._file, self._start, self._make = file, file.tell(), make
        self._restart()

    def _restart(self) -> None:
        self._file.seek(self._start)
        self._pieces, self._at, self._rest = self._make(), 0, b""
        self._error: Exception | None = None

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: object) -> int:
        view = memoryview(buffer)  # type: ignore[arg-type]
        if self._error is not None:  # a generator that has failed looks like the file's end
            raise self._error
        try:
            self._rest = self._rest or next(self._pieces, b"")
        except Exception as error:
            self._error = error
            raise
        size = min(len(view), len(self._rest))
        view[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        self._at += size
        return size

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        if whence == io.SEEK_CUR:
            offset += self._at
        elif whence != io.SEEK_SET:
            raise io.UnsupportedOperation("a converted file has no known end")
        if offset < self._at:
            self._restart()
        while self._at < offset and self.read(min(_SAMPLE, offset - self._at)):
            pass
        return self._at

    def tell(self) -> int:
        return self._at

    def close(self) -> None:
        self._file.close()
        super().close()
