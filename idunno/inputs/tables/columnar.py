# Parquet, Feather and Arrow files, by pyarrow.
#
# Rule 1: only the batches that a task needs are in memory.
from __future__ import annotations

import io
import mmap
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import accumulate, islice
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument, Unavailable
from idunno.inputs.common.detection import ARROW_STREAM
from idunno.inputs.common.rows import CELLS_AT_ONCE, EXPANSION_BYTES_MAX, HEAD_ROWS, Budget, Chunk
from idunno.inputs.tables.objects import Objects
from idunno.models.signature import TEXT, Signature

BATCH_ROWS: Final = 4096
"""Rows that are converted to Python values at a time."""
NO_PYARROW: Final = "this worker has no pyarrow, which reads Parquet, Feather and Arrow: install idunno[tables] there"
WRONG_PYARROW: Final = (
    "the worker's pyarrow is incompatible with the model's packages: name a compatible one in requirements.txt"
)


class Columnar:
    """A columnar file, read by row group or record batch."""

    def __init__(self, file: IO[bytes], signature: Signature) -> None:
        try:
            import pyarrow
            import pyarrow.ipc
            import pyarrow.parquet
        except ImportError as error:
            is_missing = error.name == "pyarrow" and isinstance(error, ModuleNotFoundError)
            raise Unavailable(NO_PYARROW if is_missing else WRONG_PYARROW) from error
        self._file = file
        self._errors = (pyarrow.ArrowException, OSError, ValueError)
        start = file.tell()
        magic = file.read(6)
        file.seek(start)
        with self._input_errors():
            if magic.startswith(b"PAR1"):
                self._parquet: Any = pyarrow.parquet.ParquetFile(file)
                schema = self._parquet.schema_arrow
                groups = range(self._parquet.metadata.num_row_groups)
                sizes = [self._parquet.metadata.row_group(group).num_rows for group in groups]
            else:
                self._parquet = None
                content = pyarrow.py_buffer(_map_file(file))
                if magic.startswith(ARROW_STREAM):
                    schema, batches = _read_stream(pyarrow.ipc.open_stream(content))
                    self._batch, sizes = batches.__getitem__, [batch.num_rows for batch in batches]
                else:
                    reader = pyarrow.ipc.open_file(content)
                    self._batch, schema = reader.get_batch, reader.schema
                    # The index has no row counts, so one column is decompressed to count them.
                    first = pyarrow.ipc.open_file(content, options=pyarrow.ipc.IpcReadOptions(included_fields=[0]))
                    sizes = [first.get_batch(position).num_rows for position in range(first.num_record_batches)]
        self._starts = [0, *accumulate(sizes)]
        if not self.count():
            raise InvalidArgument("the input has no rows")
        self._cursor: tuple[int, Iterator[dict[str, object]]] = (-1, iter(()))  # the next row, and those from it on
        with self._input_errors():
            index = _index_columns(schema)
            self._columns = [name for name in schema.names if name not in index]
            head = list(islice(self._rows(0), HEAD_ROWS))
        self._objects = Objects(head, signature)
        self.note = self._objects.note
        ints = {name for name in self._columns if all(_is_integral(row[name]) for row in head)}
        self._int_columns = ints if any(spec.type == TEXT for spec in signature.inputs) else set()

    @contextmanager
    def _input_errors(self) -> Iterator[None]:
        """Report pyarrow's errors as errors in the file."""
        try:
            yield
        except self._errors as error:
            if isinstance(error, InvalidArgument):
                raise
            raise InvalidArgument(f"the input cannot be read: {error}") from error

    def count(self) -> int:
        return self._starts[-1]

    def _rows(self, first: int) -> Iterator[dict[str, object]]:
        """All rows from `first` on."""
        part = bisect_right(self._starts, first) - 1
        position = self._starts[part]
        for number in range(part, len(self._starts) - 1):
            for batch in self._batches(number):
                if position + batch.num_rows > first:
                    yield from batch.slice(max(0, first - position)).to_pylist()
                position += batch.num_rows

    def _batches(self, number: int) -> Iterator[Any]:
        if self._parquet is not None:
            yield from self._parquet.iter_batches(row_groups=[number], columns=self._columns, batch_size=BATCH_ROWS)
        else:
            batch = self._batch(number).select(self._columns)
            yield from (batch.slice(position, BATCH_ROWS) for position in range(0, batch.num_rows, BATCH_ROWS))

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        last = min(last, first + max(1, CELLS_AT_ONCE // max(1, len(self._columns))))
        position, rows = self._cursor
        if position != first:
            rows = self._rows(first)
        with self._input_errors():
            found = [self._objects.to_row(self._restore_ints(row)) for row in islice(rows, last - first)]
        self._cursor = (first + len(found), rows)
        return Chunk(list(range(first, first + len(found))), found)

    def _restore_ints(self, row: dict[str, object]) -> dict[str, object]:
        """pandas turns integers into floats if one is missing: as text, 3.0 is 3."""
        for name in self._int_columns:
            cell = row[name]
            if isinstance(cell, float) and cell.is_integer():
                row[name] = int(cell)
        return row

    def close(self) -> None:
        self._file.close()


def _map_file(file: IO[bytes]) -> bytes | mmap.mmap:
    try:
        return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    except io.UnsupportedOperation:  # it was compressed, and is in memory
        return file.read()


def _read_stream(reader: Any) -> tuple[Any, list[Any]]:
    """The schema and the batches of a stream. Raises InvalidArgument if it is too large."""
    batches, size = [], 0
    for batch in reader:
        size += batch.nbytes
        if size > EXPANSION_BYTES_MAX:
            raise InvalidArgument(f"the stream has more than {EXPANSION_BYTES_MAX >> 20} MiB: save it as Parquet")
        batches.append(batch)
    return reader.schema, batches


def _is_integral(cell: object) -> bool:
    return cell is None or (isinstance(cell, float) and (cell != cell or cell.is_integer()))


def _index_columns(schema: Any) -> set[str]:
    """The columns that are pandas' index."""
    found = (schema.pandas_metadata or {}).get("index_columns", [])
    return {name for name in found if isinstance(name, str) and name.startswith("__index_level_")}
