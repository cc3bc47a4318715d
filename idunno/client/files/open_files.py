# Open files and Arrow streams as inputs.
#
# Rule 1: they are read once, from their position to their end, and are neither sought nor closed.
# Rule 2: they are copied to a temporary file piece by piece, so that memory does not grow, and a
#         source that fails leaves no short input.
from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument, TooLarge
from idunno.client.files.sources import as_buffer
from idunno.formats.detection import HEAD_BYTES, kind_of_bytes, kind_of_name

READ_BYTES: Final = 1024 * 1024
GROUP_BYTES: Final = 16 * 1024 * 1024
"""Smaller batches are joined, because each row group has a cost in the footer and in each task."""
GROUP_ROWS: Final = 65_536
GROUP_BATCHES: Final = 4_096
"""A batch takes about a kilobyte for each column, however few rows it has."""
TABLE_BYTES_MAX: Final = 256 * 1024 * 1024
"""Of a stream that `predict` holds in memory."""
_IN_MEMORY: Final = ("iloc", "get_columns", "to_list", "to_pylist")
"""The tables and columns of pandas, polars and pyarrow export streams too, but can be sliced."""


def is_file(data: Any) -> bool:
    return callable(getattr(data, "read", None))


def is_arrow_stream(data: Any) -> bool:
    return hasattr(data, "__arrow_c_stream__") and not any(hasattr(data, name) for name in _IN_MEMORY)


class Limited:
    """A file for one request. Its `read` raises TooLarge rather than read on without an end."""

    def __init__(self, file: Any, size_max: int) -> None:
        self._file, self._size_max, self._size = file, size_max, 0
        self.name = _name_of(file)

    def read(self, size: int) -> bytes | memoryview:
        piece = _as_bytes(self._file.read(size))
        self._size += len(piece)
        if self._size > self._size_max:
            raise TooLarge(f"the file has more than {self._size_max} bytes: use `infer` for it")
        return piece


def copy_file(source: Any, target: IO[bytes]) -> None:
    """Text becomes UTF-8. Raises InvalidArgument, and what `source.read` raises."""
    try:
        while len(piece := _as_bytes(source.read(READ_BYTES))):
            target.write(piece)
    except UnicodeError as error:
        raise InvalidArgument(f"the file's text cannot be read ({error}): open it in binary mode") from None
    if not target.tell():
        raise InvalidArgument("the file is empty, or was read to its end already: open it again, or call seek(0)")


def _as_bytes(piece: object) -> bytes | memoryview:
    return piece.encode() if isinstance(piece, str) else as_buffer(piece)


def kind_of_copy(source: Any, copy: IO[bytes], *, any_files: bool) -> str:
    """The kind by the name of `source`, or else by content. `any_files`: as for a path."""
    named = kind_of_name(_name_of(source))
    if any_files:
        return named or "image"
    head = copy.read(HEAD_BYTES)
    copy.seek(0)
    return named or kind_of_bytes(head) or "csv"  # under this kind, workers also recognize JSON and gzip


def path_of(file: Any) -> Path | None:
    """Where the file is, if it is a local one."""
    return Path(name).absolute() if (name := _name_of(file)) else None


def _name_of(file: Any) -> str:
    names = (getattr(file, attribute, None) for attribute in ("name", "path"))  # fsspec has the second
    return next((os.fsdecode(one) for one in names if isinstance(one, (str, os.PathLike))), "")


def write_stream(stream: Any, target: IO[bytes]) -> None:
    """As Parquet: a task then fetches only its own rows, and dictionaries may differ between
    batches. Raises InvalidArgument, and what the stream raises."""
    import pyarrow as pa
    import pyarrow.parquet

    groups = _groups(_reader(stream))
    if (first := next(groups, None)) is None:
        raise InvalidArgument("the Arrow stream has no rows, or was read to its end already: give at least one row")
    try:
        writer = pyarrow.parquet.ParquetWriter(target, first.schema, use_dictionary=False, write_statistics=False)
    except pa.ArrowNotImplementedError as error:
        raise InvalidArgument(f"a column of the Arrow stream cannot be sent ({error}): cast or drop it") from None
    with writer:
        for group in chain([first], groups):
            writer.write_table(group, row_group_size=GROUP_ROWS)


def read_stream(stream: Any) -> Any:
    """The stream as a table. Raises TooLarge, InvalidArgument, and what the stream raises."""
    import pyarrow as pa

    reader, size = _reader(stream), 0
    tables = [reader.schema.empty_table()]
    for group in _groups(reader):
        if (size := size + group.nbytes) > TABLE_BYTES_MAX:
            raise TooLarge(f"the Arrow stream has more than {TABLE_BYTES_MAX >> 20} MiB: use `infer` for it")
        tables.append(group)
    return pa.concat_tables(tables)


def _reader(stream: Any) -> Any:
    import pyarrow as pa

    try:
        # Through the C interface, an error of a Python source would lose its type.
        return stream if isinstance(stream, pa.RecordBatchReader) else pa.RecordBatchReader.from_stream(stream)
    except pa.ArrowInvalid as error:
        raise InvalidArgument(f"{type(stream).__name__} is not an Arrow stream of a table: {error}") from None


def _groups(reader: Any) -> Iterator[Any]:
    """Tables that are not empty."""
    import pyarrow as pa

    batches, size, rows = [], 0, 0
    for batch in filter(len, reader):
        batches.append(batch)
        size, rows = size + batch.nbytes, rows + len(batch)
        if size >= GROUP_BYTES or rows >= GROUP_ROWS or len(batches) >= GROUP_BATCHES:
            yield pa.Table.from_batches(batches)
            batches, size, rows = [], 0, 0
    if batches:
        yield pa.Table.from_batches(batches)
