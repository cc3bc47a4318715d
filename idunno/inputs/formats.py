# Selects the reader for a job's input, by its content and the job's parsing rules.
#
# Rule 1: the client's `kind` is only a hint, because users rename files. The first bytes decide.
from __future__ import annotations

import dataclasses
import errno
import io
import os
import platform
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import IO, Final, NamedTuple

from idunno.base.descriptors import closing_descriptor, write
from idunno.base.errors import InvalidArgument
from idunno.base.memory_files import memory_file
from idunno.formats.archive_names import wanted as wanted_member
from idunno.formats.detection import GZIP, HEAD_BYTES, ZSTD, check_not_orc, framing_fault, is_text, kind_of_bytes
from idunno.formats.members import IMAGES, RECORDINGS, SHARD, Media, in_shards, media_of
from idunno.inputs.arrays import numpy_files
from idunno.inputs.arrays.blocks import BlockReader
from idunno.inputs.common import decompression
from idunno.inputs.common.cells import Notation
from idunno.inputs.common.column_matching import ColumnSpec, column_spec
from idunno.inputs.common.record_file import RecordFile
from idunno.inputs.common.rows import NoRows, Origin, Reader, base_of
from idunno.inputs.common.values import as_read
from idunno.inputs.images.archives import OneImage, TarArchive, ZipArchive, only_table, open_zip
from idunno.inputs.media import MediaColumn, for_cells
from idunno.inputs.stored_jobs import readers
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.constants import Constant, inserted, set_apart
from idunno.inputs.tables.delimited import Delimited
from idunno.inputs.tables.json_files import JsonDocument, JsonLines, NotJson, check_top, is_lines, looks_like_json
from idunno.inputs.tables.kept import NoNames
from idunno.inputs.tables.records import head_of_text, infer_columns, text_reading
from idunno.inputs.tables.schemas import Reading
from idunno.inputs.tables.sheets import Sheet
from idunno.inputs.tables.typed import Name, Typed
from idunno.inputs.tensors.columns import Tensors
from idunno.models import results
from idunno.models.options import NO_OPTIONS, Options, split_kind
from idunno.models.plans import Plan
from idunno.models.signature import (
    IMAGE,
    JSON,
    SPEECH,
    Signature,
    rules_of,
    takes_files,
    takes_frame,
    takes_media,
)

_STORED_JOB_READERS: Final[dict[str, Callable[[str], Reader]]] = {
    "image": OneImage,
    "zip": ZipArchive,
    "tar": TarArchive,
    SHARD: TarArchive,
    "npy": readers.Npy,
    "jsonl": readers.JsonLines,
    "csv": readers.Csv,
}
KINDS: Final = tuple(kind for kind in _STORED_JOB_READERS if kind != SHARD)

_UNSUPPORTED_COMPRESSION: Final = {
    b"BZh": "bzip2",
    b"\xfd7zXZ": "xz",
    b"7z\xbc\xaf": "7-Zip",
    b"Rar!": "RAR",
}
NESTING_MAX: Final = 3
"""An archive can hold itself."""
IMAGES_HINT: Final = "the model takes images: send the images, or a folder or .zip of them, or give --column"


class _Input(NamedTuple):
    path: str | None  # None: it is inside a compressed file
    file: IO[bytes]
    kind: str  # the client's hint
    signature: Signature
    want: ColumnSpec
    plan: Plan
    depth: int = 0  # layers of compression around `file`

    @property
    def has_media_column(self) -> bool:
        return self.want.is_chosen and takes_media(self.signature)


def open_source(
    path: str,
    kind: str,
    *,
    rules: str = "",
    signature: Signature | None = None,
    options: Options = NO_OPTIONS,
    plan: Plan | None = None,
) -> Reader:
    """`rules`: from the job's plan. "" selects the first release's, which need no signature.
    `kind` may end with the types of a JSON input's columns (models/options.py).

    Raises InvalidArgument for a file that cannot be read, and for one that the model cannot use.
    """
    try:
        if rules and signature is not None:
            signature = as_read(signature)
            if kind == results.KIND:
                return BlockReader(Path(path).read_bytes(), signature, column_spec(signature, options))
            return open_by_content(path, kind, signature, column_spec(signature, options), plan or Plan())
        make = _STORED_JOB_READERS.get(kind)
        if make is None:
            raise InvalidArgument(f"unknown input kind {kind[:40]!r}: known are {', '.join(KINDS)}")
        return make(path)
    except FileNotFoundError as error:
        raise InvalidArgument(f"the input is gone from the worker's cache: {error.filename}") from error


def has_index(path: str, edge_bytes: int) -> bool:
    """Whether the input can be opened, counted and planned from so many bytes at each of its ends.
    Raises OSError."""
    with open(path, "rb") as file:
        kind = kind_of_bytes(file.read(HEAD_BYTES))
        if kind != "parquet":
            return kind == "npy"  # numpy refuses a header of more than 10,000 bytes
        file.seek(max(0, file.seek(0, os.SEEK_END) - 8))
        return int.from_bytes(file.read(4), "little") + 8 <= edge_bytes


def open_by_content(path: str, kind: str, signature: Signature, want: ColumnSpec, plan: Plan) -> Reader:
    """Raises InvalidArgument, OSError."""
    file: IO[bytes] = open(path, "rb")  # noqa: SIM115 - closed by the source
    kind, types = split_kind(kind)
    try:
        source = _Input(path, file, kind, signature, want, plan)
        reader = _open_reader(source._replace(signature=for_cells(signature)) if source.has_media_column else source)
        converted = _for_model(reader, source)
        if signature.nulls or signature.training is not None or signature.route or signature.validated:
            converted.origin = Origin(types=types) if types else _origin_of(reader)
        return converted
    except decompression.DAMAGE_ERRORS as error:
        file.close()
        raise InvalidArgument(f"the input is truncated or damaged: {error}") from error
    except OSError as error:
        file.close()
        if error.errno == errno.EINVAL:  # a forged archive claims that a member begins before the file
            raise InvalidArgument("the input is damaged") from error
        raise
    except BaseException:
        file.close()
        raise


def _for_model(reader: Reader, source: _Input) -> Reader:
    """Raises InvalidArgument."""
    is_table = isinstance(reader, Typed | RecordFile | JsonDocument | Columnar | Sheet)
    if not is_table and (source.want.keep or source.want.keep_all or source.want.drop or source.want.is_chosen):
        reader.close()
        raise NoNames
    if source.want.header and not isinstance(base_of(reader), Delimited | Sheet):
        reader.close()
        raise InvalidArgument("--names is for delimited text and sheets, and the input is neither: leave it out")
    if source.has_media_column:
        return MediaColumn(reader, media_of(source.signature).bytes_max)
    if takes_frame(source.signature) and not isinstance(reader, Typed):
        return Typed(reader, source.signature, Reading(), source.plan.schema)
    return Tensors(reader, source.signature) if isinstance(reader, RecordFile | Columnar) else reader


def _origin_of(reader: Reader) -> Origin | None:
    if isinstance(reader, Columnar | numpy_files.Arrays):
        return Origin(types=reader.types)
    return Origin(is_text=True) if isinstance(reader, Delimited | Sheet | Typed) else None


def _typed(source: _Input, table: Reader, names: Sequence[str], notations: Mapping[Name, Notation]) -> Reader:
    """A text file or a sheet, whose strings may be numbers, for a model that takes any columns."""
    signature, reading = text_reading(source.signature, names)
    return Typed(table, signature, reading._replace(notations=notations), source.plan.schema, names)


def _open_reader(source: _Input) -> Reader:
    if source.depth > NESTING_MAX:
        raise InvalidArgument(f"the input is compressed more than {NESTING_MAX} times: decompress it")
    if takes_files(source.signature) and source.kind not in ("json", "jsonl"):
        reader = _open_recordings(source) if source.signature.task == SPEECH else _open_files(source)
        if source.kind in ("parquet", "arrow"):
            reader.note = "the model gets the whole table as one file: to score its rows, give --column"
        return reader
    head = source.file.read(HEAD_BYTES)
    source.file.seek(0)
    return READERS[_format_of(head, source.kind)](source)


def _open_files(source: _Input) -> Reader:
    source.file.close()
    kind = source.kind if source.kind in ("zip", "tar", SHARD) else "image"
    return _STORED_JOB_READERS[kind](_path_of(source))  # these skip no files


def _open_recordings(source: _Input) -> Reader:
    with source.file:
        kind = kind_of_bytes(source.file.read(HEAD_BYTES)) or source.kind
    if kind in ("tar", SHARD):
        return _open_tar(source, RECORDINGS)
    if kind == "zip":
        return ZipArchive(_path_of(source), filtered=True, media=RECORDINGS)
    return OneImage(_path_of(source), media=RECORDINGS)


def _format_of(head: bytes, hint: str) -> str:
    """A key of READERS. Raises InvalidArgument."""
    if found := kind_of_bytes(head):
        return found
    if head.startswith(GZIP):
        return "gzip"
    if head.startswith(ZSTD):
        return "zstd"
    if not is_text(head):
        _reject_unsupported(head)
    if (head[:1], head[4:8]) == (b"\0", b"ftyp"):  # the image reader reports a video
        return "image"
    return hint if hint in ("image", "tar", SHARD) else "text"


def _reject_unsupported(head: bytes) -> None:
    """Raises InvalidArgument for known binary formats that are not supported."""
    check_not_orc("the input", head)
    if fault := framing_fault(head):
        raise InvalidArgument(fault)
    if head.startswith(b"FEA1"):
        raise InvalidArgument("the input is Feather version 1, which pyarrow has deprecated: save it again")
    for magic, name in _UNSUPPORTED_COMPRESSION.items():
        if head.startswith(magic):
            raise InvalidArgument(f"the input is compressed by {name}, which is not supported: use gzip")


def _path_of(source: _Input) -> str:
    if source.path is None:
        raise InvalidArgument("the input is compressed twice: decompress it once")
    return source.path


def _open_tar(source: _Input, media: Media = IMAGES) -> Reader:
    return TarArchive(_path_of(source), filtered=True, media=in_shards(media) if source.kind == SHARD else media)


def _open_gzip(source: _Input) -> Reader:
    inner = decompression.decompressed(source.file)
    if kind_of_bytes(inner.read(HEAD_BYTES)) == "tar":
        return _open_tar(source)
    inner.seek(0)
    return _open_reader(source._replace(path=None, file=inner, depth=source.depth + 1))


def _open_zstd(source: _Input) -> Reader:
    inner = decompression.decompressed(source.file)
    if _format_of(inner.read(HEAD_BYTES), "") != "text":
        raise InvalidArgument("the input is compressed by zstd, which is read only for CSV and JSON: decompress it")
    inner.seek(0)
    return _open_text(source._replace(path=None, file=inner))


def _open_columnar(source: _Input) -> Reader:
    file = (
        source.file if source.path else io.BytesIO(decompression.read_all(source.file, "file", "store it uncompressed"))
    )
    with _hint_images(source.signature):
        return (source.want.columnar or Columnar)(file, source.signature, source.want)


def _open_text(source: _Input) -> Reader:
    file, kind, signature = decompression.text(source.file), source.kind, source.signature
    want, index, start = source.want, source.plan.index, file.tell()
    sample = file.read(HEAD_BYTES).lstrip()
    head = sample[:1]
    file.seek(start)
    if b"\0" in sample:
        raise InvalidArgument("the input is neither text nor another supported format: save it as .csv or .jsonl")
    if sample.lower().startswith((b"<!doctype html", b"<html")):
        raise InvalidArgument("the input is a web page, not a table: check what was downloaded")
    check_top(sample)
    if kind in ("json", "jsonl"):
        return (
            JsonLines(file, signature, want, index)
            if is_lines(file, broken=True)
            else JsonDocument(file, signature, want)
        )
    if head in (b"{", b"["):
        if is_lines(file):
            return JsonLines(file, signature, want, index)
        try:
            return JsonDocument(file, signature, want)
        except NotJson:
            if looks_like_json(sample):
                raise
            file.seek(start)
    return _open_delimited(source, file)


def _open_delimited(source: _Input, file: IO[bytes]) -> Reader:
    want, added = source.want, list[Constant]()
    is_untyped = source.signature.inputs[0].type == JSON
    if is_untyped or want.constants:
        separator, records = head_of_text(file, want.names or [str(one.name) for one in source.signature.schema])
    if want.constants:
        want, added = set_apart(want, list(want.header) or next(filter(None, records), []), is_untyped=is_untyped)
    if is_untyped:
        want = infer_columns(records, want, source.signature)
        want = dataclasses.replace(want, separator=separator if want.is_open else "")
        table = Delimited(file, want, source.plan.index, added)
        notations = {want.names[at] if want.names else at: one for at, one in table.notations.items()}
        names = inserted(want.names, added, [constant.name for constant in added]) if want.names else []
        return _typed(source, table, names, notations)
    with _hint_images(source.signature):
        return Delimited(file, want, source.plan.index, added)


def _open_sheet(source: _Input) -> Reader:
    if source.signature.inputs[0].type == JSON:
        sheet = Sheet(
            source.file,
            lambda head: infer_columns(head, source.want, source.signature),
            is_first=source.want.is_literal,
        )
        return _typed(source, sheet, sheet.want.names, {})
    with _hint_images(source.signature):
        return Sheet(source.file, lambda head: source.want)


@contextmanager
def _hint_images(signature: Signature) -> Iterator[None]:
    """A table that an image model cannot use usually holds the images' names or labels."""
    try:
        yield
    except InvalidArgument as error:
        if isinstance(error, NoRows) or all(spec.meaning != IMAGE for spec in signature.inputs):
            raise
        raise InvalidArgument(f"the input is a table, {IMAGES_HINT} (as a table: {error})") from error


def _open_zip(source: _Input) -> Reader:
    """A workbook, arrays, one compressed table, or an archive of images."""
    file = source.file
    archive = open_zip(file)
    names = [name for name in archive.namelist() if not name.endswith("/") and wanted_member(name)]
    if "xl/workbook.xml" in names or "xl/workbook.bin" in names or ("mimetype" in names and "content.xml" in names):
        file.seek(0)
        return _open_sheet(source)
    if names and all(name.endswith(".npy") for name in names):
        file.seek(0)
        return numpy_files.npz(file, source.signature)
    if any(name.endswith("/data.pkl") for name in names):
        raise InvalidArgument("the input is a file of torch.save, which is not supported: use numpy.save")
    if (table := only_table(archive)) is not None:
        kind = "json" if ".json" in str(table.name).lower() else ""
        return _open_reader(source._replace(path=None, file=table, kind=kind, depth=source.depth + 1))
    file.close()
    return ZipArchive(_path_of(source), filtered=True)


READERS: Final[dict[str, Callable[[_Input], Reader]]] = {
    "arrow": _open_columnar,
    "gzip": _open_gzip,
    "image": lambda source: OneImage(_path_of(source)),
    "npy": lambda source: numpy_files.npy(source.path, source.file, source.signature),
    "parquet": _open_columnar,
    SHARD: _open_tar,
    "sheet": _open_sheet,
    "tar": _open_tar,
    "text": _open_text,
    "zip": _open_zip,
    "zstd": _open_zstd,
}
"""By format. A new format needs a line here, and its magic bytes in formats/detection.py."""


@contextmanager
def open_bytes(
    content: bytes | memoryview, kind: str, signature: Signature, options: Options = NO_OPTIONS
) -> Iterator[Reader]:
    """A reader of an input that is in memory. Raises IdunnoError, OSError."""
    if kind == results.KIND:
        signature = as_read(signature)
        yield BlockReader(bytes(content), signature, column_spec(signature, options))
        return
    kind = SHARD if kind == "tar" else kind
    with (
        as_file(content) as path,
        closing(open_source(path, kind, rules=rules_of(signature), signature=signature, options=options)) as source,
    ):
        yield source


@contextmanager
def as_file(content: bytes | memoryview) -> Iterator[str]:
    """The path of a file with these bytes. What is opened meanwhile stays readable afterwards."""
    if platform.system() != "Linux":  # a local model on macOS, which has no files in memory
        with tempfile.NamedTemporaryFile() as named:
            named.write(content)
            named.flush()
            yield named.name
        return
    with closing_descriptor(memory_file("input")) as file:
        write(file, 0, [content])
        yield f"/proc/self/fd/{file}"
