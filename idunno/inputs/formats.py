# Opens a job's input by its content and the rules of its job.
#
# Rule 1: the kind that the client names is a hint. The first bytes decide: people rename files.
from __future__ import annotations

import errno
import io
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from gzip import GzipFile
from typing import IO, Final, cast

from idunno.base.errors import InvalidArgument
from idunno.inputs.arrays import numpy_files
from idunno.inputs.common import decompression
from idunno.inputs.common.archive_names import wanted as wanted_member
from idunno.inputs.common.detection import HEAD_BYTES, is_text, kind_of_bytes
from idunno.inputs.common.rows import Reader
from idunno.inputs.common.wanted_columns import wanted
from idunno.inputs.images.archives import OneImage, TarArchive, ZipArchive, only_table, open_zip
from idunno.inputs.legacy import readers
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.delimited import Delimited
from idunno.inputs.tables.json_files import JsonDocument, JsonLines, NotJson, check_top, is_lines, is_meant
from idunno.inputs.tables.records import Records, head_of_text
from idunno.models.signature import JSON, Signature, takes_files

_FIRST_RULES: Final[dict[str, Callable[[str], Reader]]] = {
    "image": OneImage,
    "zip": ZipArchive,
    "tar": TarArchive,
    "npy": readers.Npy,
    "jsonl": readers.JsonLines,
    "csv": readers.Csv,
}
KINDS: Final = tuple(_FIRST_RULES)

_PACKED: Final = {
    b"BZh": "bzip2",
    b"\xfd7zXZ": "xz",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"7z\xbc\xaf": "7-Zip",
    b"Rar!": "RAR",
}
PACKINGS_MAX: Final = 3
"""An archive can hold itself."""
IMAGES_WANTED: Final = "the model takes pictures: give the pictures, or a folder or .zip of them"


def open_source(path: str, kind: str, *, rules: str = "", signature: Signature | None = None) -> Reader:
    """`rules`: those that the job's plan names. "" are the first release's, which need no contract.

    Raises InvalidArgument for a file that cannot be read, and for one that the model cannot use.
    """
    try:
        if rules and signature is not None:
            return _by_content(path, kind, signature)
        make = _FIRST_RULES.get(kind)
        if make is None:
            raise InvalidArgument(f"unknown input kind {kind[:40]!r}: known are {', '.join(KINDS)}")
        return make(path)
    except FileNotFoundError as error:
        raise InvalidArgument(f"the input is gone from the worker's cache: {error.filename}") from error


def _by_content(path: str, kind: str, signature: Signature) -> Reader:
    file: IO[bytes] = open(path, "rb")  # noqa: SIM115 - closed by the source
    try:
        return _opened(path, file, kind, signature)
    except decompression.DAMAGED as error:
        file.close()
        raise InvalidArgument(f"the input is cut off or damaged: {error}") from error
    except OSError as error:
        file.close()
        if error.errno == errno.EINVAL:  # a forged archive says that a member begins before the file
            raise InvalidArgument("the input is damaged") from error
        raise
    except BaseException:
        file.close()
        raise


def _opened(path: str | None, file: IO[bytes], kind: str, signature: Signature, packings: int = 0) -> Reader:
    """`path`: None for what lies packed in another file. `packings`: around `file`."""
    if packings > PACKINGS_MAX:
        raise InvalidArgument(f"the input is packed more than {PACKINGS_MAX} times: unpack it")
    if takes_files(signature) and kind not in ("json", "jsonl"):
        file.close()
        return _FIRST_RULES[kind if kind in ("zip", "tar") else "image"](_unpacked(path))  # they pass nothing by
    head = file.read(HEAD_BYTES)
    file.seek(0)
    found = kind_of_bytes(head)
    if found == "tar":
        return TarArchive(_unpacked(path), meant=True)
    if head.startswith(b"\x1f\x8b"):
        inner = cast(IO[bytes], GzipFile(fileobj=file, mode="rb"))
        if kind_of_bytes(inner.read(HEAD_BYTES)) == "tar":
            return TarArchive(_unpacked(path), meant=True)
        inner.seek(0)
        return _opened(None, inner, kind, signature, packings + 1)
    if found == "zip":
        return _zipped(path, file, signature, packings)
    if found == "sheet":
        return _sheet(file, signature)
    if found == "npy":
        return numpy_files.npy(path, file, signature)
    if found in ("parquet", "arrow"):
        return Columnar(file if path else io.BytesIO(decompression.whole(file, "file", "store it unpacked")), signature)
    if not is_text(head):
        _check_known(head)
    if "image" in (kind, found) or (head[:1], head[4:8]) == (b"\0", b"ftyp"):  # its reader tells a video
        return OneImage(_unpacked(path))
    if kind == "tar":
        return TarArchive(_unpacked(path), meant=True)
    return _text(decompression.text(file), kind, signature)


def _check_known(head: bytes) -> None:
    """Raises InvalidArgument for binary files of known kinds that are not read."""
    if head.startswith(b"FEA1"):
        raise InvalidArgument("the input is in the first version of Feather, which pyarrow gives up: save it anew")
    for magic, name in _PACKED.items():
        if head.startswith(magic):
            raise InvalidArgument(f"the input is packed by {name}, which is not read: use gzip")


def _unpacked(path: str | None) -> str:
    if path is None:
        raise InvalidArgument("the input is packed twice: unpack it once")
    return path


def _text(file: IO[bytes], kind: str, signature: Signature) -> Reader:
    start = file.tell()
    sample = file.read(HEAD_BYTES).lstrip()
    head = sample[:1]
    file.seek(start)
    if b"\0" in sample:
        raise InvalidArgument("the input is no text, and no other file that is read: save it as .csv or .jsonl")
    if sample.lower().startswith((b"<!doctype html", b"<html")):
        raise InvalidArgument("the input is a web page, not a table: look what was downloaded")
    check_top(sample)
    if kind in ("json", "jsonl"):
        return JsonLines(file, signature) if is_lines(file, broken=True) else JsonDocument(file, signature)
    if head in (b"{", b"["):
        if is_lines(file):
            return JsonLines(file, signature)
        try:
            return JsonDocument(file, signature)
        except NotJson:
            if is_meant(sample):
                raise
            file.seek(start)
    if signature.inputs[0].type == JSON:
        return Records(head_of_text(file), signature, lambda want: Delimited(file, want))
    with _no_images(signature):
        return Delimited(file, wanted(signature))


def _sheet(file: IO[bytes], signature: Signature) -> Reader:
    from idunno.inputs.tables.sheets import Sheet, head_of_workbook

    if signature.inputs[0].type == JSON:
        return Records(head_of_workbook(file), signature, lambda want: Sheet(file, want))
    with _no_images(signature):
        return Sheet(file, wanted(signature))


@contextmanager
def _no_images(signature: Signature) -> Iterator[None]:
    """A table that a model of pictures cannot use mostly has their names or labels."""
    try:
        yield
    except InvalidArgument as error:
        if all(spec.meaning != "picture" for spec in signature.inputs):
            raise
        raise InvalidArgument(f"the input is a table, {IMAGES_WANTED} (as a table: {error})") from error


def _zipped(path: str | None, file: IO[bytes], signature: Signature, packings: int) -> Reader:
    """A workbook, arrays, one packed table, or an archive of pictures."""
    archive = open_zip(file)
    names = [name for name in archive.namelist() if not name.endswith("/") and wanted_member(name)]
    if "xl/workbook.xml" in names or "xl/workbook.bin" in names or ("mimetype" in names and "content.xml" in names):
        file.seek(0)
        return _sheet(file, signature)
    if names and all(name.endswith(".npy") for name in names):
        file.seek(0)
        return numpy_files.npz(file, signature)
    if any(name.endswith("/data.pkl") for name in names):
        raise InvalidArgument("the input is a file of torch.save, which is not read: use numpy.save")
    if (table := only_table(archive)) is not None:
        kind = "json" if ".json" in str(table.name).lower() else ""
        return _opened(None, table, kind, signature, packings + 1)
    file.close()
    return ZipArchive(_unpacked(path), meant=True)
