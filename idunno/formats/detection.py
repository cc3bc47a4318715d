# Detects the format of a job's input by its name or its first bytes. Clients name the format, and
# workers check it.
from __future__ import annotations

import re
from collections.abc import Iterator
from types import SimpleNamespace
from typing import IO, Final

from idunno.base.errors import InvalidArgument

SUFFIXES: Final = {
    ".zip": "zip",
    ".tar": "tar",
    ".tar.gz": "tar",
    ".tgz": "tar",
    ".npy": "npy",
    ".npz": "npz",
    ".jsonl": "jsonl",
    ".ndjson": "jsonl",
    ".json": "json",
    ".csv": "csv",
    ".tsv": "csv",
    ".txt": "csv",  # a table, or one string per line
    ".xlsx": "sheet",
    ".xls": "sheet",
    ".ods": "sheet",
    ".parquet": "parquet",
    ".feather": "arrow",
    ".arrow": "arrow",
    **dict.fromkeys((".png", ".jpg", ".jpeg", ".bmp", ".gif", ".webp", ".tif", ".tiff", ".heic", ".avif"), "image"),
}
GZIP_SUFFIX: Final = ".gz"
"""May follow the suffix of a table."""
ZSTD_SUFFIXES: Final = (".zst", ".zstd")
"""May follow the suffix of a text file."""
KNOWN_SUFFIXES: Final = f"{', '.join(SUFFIXES)}, a table also with .gz, and text with .zst"
GZIP: Final = b"\x1f\x8b"
ZSTD: Final = (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18")
"""The start of a frame, and of the skippable one that pzstd writes before it."""
ZSTD_BLOCK_BYTES: Final = 128 * 1024
HEAD_BYTES: Final = 512
"""The bytes that determine the format: a tar archive's magic is at byte 257."""
ARROW_STREAM: Final = b"\xff\xff\xff\xff"
"""The start of an Arrow stream, which has no index. Hugging Face's datasets use this format."""

_MAGIC: Final = (
    (b"PK\x03\x04", "zip"),
    (b"PK\x05\x06", "zip"),  # an empty zip
    (b"\x93NUMPY", "npy"),
    (b"PAR1", "parquet"),
    (b"PARE", "parquet"),  # with an encrypted footer
    (b"ARROW1", "arrow"),
    (ARROW_STREAM, "arrow"),
    (b"\xd0\xcf\x11\xe0", "sheet"),  # .xls
    (b"\x89PNG", "image"),
    (b"\xff\xd8\xff", "image"),
    (b"BM", "image"),
    (b"GIF8", "image"),
    (b"II*\0", "image"),
    (b"MM\0*", "image"),
)
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0e-\x1a\x1c-\x1f]")
"""Bytes that text never has. Terminal logs do have escapes."""


def kind_of_name(name: str) -> str | None:
    """The kind that the suffix of `name` stands for; None if it is not known."""
    lower = name.lower()
    if lower.endswith(ZSTD_SUFFIXES):
        inner = kind_of_name(lower.rpartition(".")[0])
        return inner if inner in ("csv", "json", "jsonl") else None
    plain = lower.removesuffix(GZIP_SUFFIX)
    kind = next((kind for suffix, kind in SUFFIXES.items() if plain.endswith(suffix)), None)
    return None if kind == "image" and plain != lower else kind


def is_text(head: bytes) -> bool:
    """Whether a file with these first bytes is text. Many magic numbers are plain letters, and a
    table may begin with BMI or PAR1."""
    return head[:1].isascii() and _CONTROL.search(head) is None


def framing_fault(head: bytes) -> str | None:
    """Why a message cannot be read, if it begins as Schema Registry's serializers write it. Ids are
    counted up from 1, so the first of their bytes is zero too."""
    if len(head) < 5 or head[:2] != b"\0\0" or not any(head[2:5]) or head[4:8] == b"ftyp":
        return None
    return (
        f"the input begins with Schema Registry's framing (a zero byte, and the schema id {int.from_bytes(head[1:5])} "
        "in four bytes), which is not decoded: write plain JSON, without a schema serializer"
    )


def kind_of_bytes(head: bytes) -> str | None:
    """The kind of a file that begins with these HEAD_BYTES; None if they are inconclusive."""
    if is_text(head):
        return None
    if head[257:263] == b"ustar\0" or head[257:265] == b"ustar  \0":
        return "tar"
    if head[:4] == b"RIFF" and head[8:12] == b"WEBP":
        return "image"
    if head[4:8] == b"ftyp" and head[8:12] in (b"heic", b"heix", b"mif1", b"avif"):
        return "image"
    return next((kind for magic, kind in _MAGIC if head.startswith(magic)), None)


def check_not_orc(name: str, head: bytes = b"") -> None:
    """Raises InvalidArgument if a file's name or first bytes are those of ORC."""
    if name.lower().endswith(".orc") or (head.startswith(b"ORC") and not is_text(head)):
        raise InvalidArgument(f"{name} is an ORC file, which is not supported: write the table as Parquet")


def zstd_pieces(file: IO[bytes], size: int = ZSTD_BLOCK_BYTES) -> Iterator[bytes]:
    """The content of all frames, `size` bytes at a time. Raises EOFError if they are damaged."""
    import pyarrow

    borrowed = SimpleNamespace(read=file.read, closed=False, close=lambda: None)  # pyarrow closes what it gets
    try:
        with pyarrow.CompressedInputStream(pyarrow.PythonFile(borrowed, "r"), "zstd") as stream:
            while piece := stream.read(size):
                yield piece
    except OSError as error:
        if error.errno:  # the disk's error, not the codec's
            raise
        raise EOFError(str(error)) from error
