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
DAMAGED: Final = (zipfile.BadZipFile, gzip.BadGzipFile, zlib.error, lzma.LZMAError, EOFError)
_COMPRESSED: Final[dict[bytes, Callable[[Path], Any]]] = {
    b"\x1f\x8b": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ": lzma.open,
}
PICKLES: Final = (".joblib", ".pkl", ".pickle", ".sav")
_PICKLE: Final = re.compile(rb"\x80[\x04\x05]\x95|\x80[\x02\x03](c\w|[\]}]q|\()|\(?ccopy_reg\n")
"""How the pickle of an object, list, dict or tuple begins."""
_STARTS: Final = {
    ".onnx": rb'\x08[\x03-\x1f](\x12[\0-\x40][ -~]*[\x1a"(2:]|:[\x80-\xff]*[\0-\x7f]\n)',  # IR version; producer or graph
    ".h5": rb"\x89HDF\r\n",
    ".gguf": rb"GGUF[\x01-\x09]\0",
}
_MEMBERS: Final = {
    ".mar": r"MAR-INF/MANIFEST\.json",  # first, since it may hold the others
    ".keras": r"model\.weights\.(h5|npz)",
    ".pt": r"[^/]+/constants\.pkl",
    ".pt2": r"[^/]+/archive_format|serialized_exported_program\.json",
    ".skops": r"schema\.json",
}
_SYNONYMS: Final = (
    (".skops", *PICKLES),
    (".pt2", ".pt", ".pth", ".torchscript", ".jit"),
    (".h5", ".hdf5"),
)
"""Suffixes that one loader tells apart by itself."""


def head(path: Path, size: int = 4096) -> bytes:
    with open(path, "rb") as file:
        return file.read(size)


def is_pickle(path: Path) -> bool:
    """Whether the file is named or begins as a pickle, which may be compressed. Raises OSError."""
    return path.suffix.lower() in PICKLES or begins_as_pickle(path)


def begins_as_pickle(path: Path) -> bool:
    start = head(path, 16)
    if start.startswith((b"\x78", *_COMPRESSED)):
        with suppress(InvalidArgument):  # it only begins like a compressed file
            start = next(pieces(path), b"")
    return _PICKLE.match(start) is not None


def true_suffix(path: Path) -> str:
    """The file's suffix in lower case, unless its content has another format. Raises OSError."""
    own, start = path.suffix.lower(), head(path, 128) if path.is_file() else b""
    found = [suffix for suffix, pattern in _STARTS.items() if re.match(pattern, start)]
    if start.startswith(b"PK") and own not in (".mar", ".bento"):
        with suppress(*DAMAGED), zipfile.ZipFile(path) as archive:  # the kind of its own suffix reports damage
            found = [
                one for one, member in _MEMBERS.items() if any(map(re.compile(member).fullmatch, archive.namelist()))
            ]
    elif start and begins_as_pickle(path):
        found = [".pkl"]
    return own if not found or any(own in group and found[0] in group for group in _SYNONYMS) else found[0]


def is_misnamed(path: Path) -> bool:
    """Whether only its content shows the file's format. Raises OSError."""
    return true_suffix(path) != path.suffix.lower()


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
