# Inspects model files without importing their libraries.
from __future__ import annotations

import bz2
import gzip
import lzma
import re
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument

PIECE: Final = 1024 * 1024
OVERLAP: Final = 256
"""The bytes that two chunks share, so that a short string is complete in one of them."""
MEMBER_BYTES_MAX: Final = 64 * 1024 * 1024
"""The most that is read of a metadata file in an archive."""
DAMAGED: Final = (zipfile.BadZipFile, gzip.BadGzipFile, zlib.error, lzma.LZMAError, EOFError)
_COMPRESSED: Final[dict[bytes, Callable[[Path], Any]]] = {
    b"\x1f\x8b": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ": lzma.open,
}
PICKLES: Final = (".joblib", ".pkl", ".pickle", ".sav")
_PICKLE: Final = re.compile(rb"\x80[\x04\x05]\x95|\x80[\x02\x03](c\w|[\]}]q|\()|ccopy_reg\n")
"""How the pickle of an object, list, dict or tuple begins."""


def head(path: Path, size: int = 4096) -> bytes:
    with open(path, "rb") as file:
        return file.read(size)


def tail(path: Path, size: int = 4096) -> bytes:
    with open(path, "rb") as file:
        file.seek(max(0, path.stat().st_size - size))
        return file.read()


def is_pickle(path: Path) -> bool:
    """Whether the file is named or begins as a pickle, which may be compressed. Raises OSError."""
    if path.suffix.lower() in PICKLES:
        return True
    start = head(path, 16)
    if start.startswith((b"\x78", *_COMPRESSED)):
        with suppress(InvalidArgument):  # it only begins like a compressed file
            start = next(pieces(path), b"")
    return _PICKLE.match(start) is not None


def pieces(path: Path) -> Iterator[bytes]:
    """Overlapping chunks of a file that joblib may have compressed. Raises InvalidArgument."""
    start, last = head(path, 8), b""
    opened = next((how for magic, how in _COMPRESSED.items() if start.startswith(magic)), None)
    with readable(path), opened(path) if opened else open(path, "rb") as file:
        for piece in _decompress(file) if start[:1] == b"\x78" else iter(lambda: file.read(PIECE), b""):
            yield last + piece
            last = piece[-OVERLAP:]


def _decompress(file: IO[bytes]) -> Iterator[bytes]:
    stream = zlib.decompressobj()
    while not stream.eof and (compressed := stream.unconsumed_tail or file.read(PIECE)):
        yield stream.decompress(compressed, PIECE)


@contextmanager
def readable(path: Path) -> Iterator[None]:
    """Turn the errors of a damaged archive into InvalidArgument."""
    try:
        yield
    except DAMAGED as error:
        raise InvalidArgument(f"{path} is truncated or damaged ({error}): save or copy it again") from error


def members(path: Path, pattern: str) -> dict[str, bytes]:
    """The members of a zip archive whose names match. Raises InvalidArgument."""
    found = {}
    with readable(path), zipfile.ZipFile(path) as archive:
        for name in archive.namelist():
            if re.fullmatch(pattern, name):
                with archive.open(name) as member:
                    found[name] = member.read(MEMBER_BYTES_MAX)
    return found


def first(pattern: bytes, content: bytes) -> str:
    """The first group of the first match; "" if there is none."""
    found = re.search(pattern, content, re.MULTILINE)
    return found[1].decode(errors="replace") if found else ""


def yaml_value(content: bytes, key: str) -> str:
    """The first plain value of this key, in YAML that a library has written."""
    return first(rb"^\s*%b: +(.*)" % key.encode(), content).strip().strip("'\"")
