# Parquet, Feather and Arrow files, by pyarrow.
#
# Rule 1: only the rows and columns that a task needs are read.
from __future__ import annotations

import io
import mmap
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import accumulate, pairwise
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument, Unavailable
from idunno.base.text import join_notes
from idunno.base.times import python_times
from idunno.formats.detection import ARROW_STREAM, HEAD_BYTES
from idunno.formats.parquet_files import (
    ICEBERG_NOTE,
    check_not_encrypted,
    is_signed,
    looks_like_iceberg,
    marked_schema,
    open_parquet,
)
from idunno.inputs.common.column_matching import ColumnSpec, has_expected_name, match_columns
from idunno.inputs.common.rows import (
    CELLS_AT_ONCE,
    EXPANSION_BYTES_MAX,
    ArrowRows,
    Budget,
    Chunk,
    NoRows,
    Reader,
    in_one_unit,
    sample_indices,
)
from idunno.inputs.common.stored_index import StoredIndex
from idunno.inputs.tables.constants import scalar_of
from idunno.inputs.tables.objects import Objects, TableRow
from idunno.inputs.tables.row_groups import BATCH_ROWS, batches_of_group, leaves_of
from idunno.models.plans import Index, Plan
from idunno.models.signature import TEXT, Signature, takes_frame, takes_raw

SPARK_VECTOR: Final = ("type", "size", "indices", "values")
WRONG_PYARROW: Final = (
    "the worker's pyarrow is incompatible with the model's packages: name a compatible one in requirements.txt"
)


class Columnar(Reader):
    """A columnar file, read by row group or record batch."""

    batch_rows = BATCH_ROWS  # the most rows of Parquet that are decoded at a time

    def __init__(self, file: IO[bytes], signature: Signature, want: ColumnSpec) -> None:
        try:
            import pyarrow.ipc
            import pyarrow.parquet
        except ImportError as error:
            raise Unavailable(WRONG_PYARROW) from error
        self._file = file
        self._errors = (pyarrow.ArrowException, OSError, ValueError, TypeError)  # the last: from pandas' types
        start = file.tell()
        magic = file.read(6)
        file.seek(start)
        with self._input_errors():
            if magic.startswith(b"PAR"):
                schema, sizes = self._open_parquet()
            else:
                self._parquet: Any = None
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
            self._index = StoredIndex(schema, sum(sizes), want, signature)
            self._metadata = self._index.column_metadata
        self._starts = [0, *accumulate(sizes)]
        if not self.count():
            raise NoRows
        if len(set(schema.names)) < len(schema.names):
            raise InvalidArgument("several columns have the same name: give each a unique name")
        self.constants = {
            name: scalar_of(value) for name, value in want.constants if name not in (*schema.names, *self._index.range)
        }
        for name, value in self.constants.items():
            schema = schema.append(pyarrow.field(name, value.type))
        for name in self._index.range:
            schema = schema.append(pyarrow.field(name, pyarrow.int64()))
        self._schema = schema
        self.convert: Callable[[Any], Any] = lambda table: table
        """Applied to each Arrow table with the model's columns."""
        self.rezone_used = self.rezone_kept = self.convert
        """Applied before that, also to rows that become Python values, and to the kept columns."""
        nested = {
            field.name: pyarrow.types.is_nested(field.type) for field in schema if field.name not in self._index.hidden
        }
        want = self._index.rest
        if not takes_raw(signature):
            _check_no_vector(schema, want)
        self._objects = Objects(
            [TableRow({name: [] if nested[name] else 0 for name in nested})], signature, replace(want, is_sparse=False)
        )
        self.used, self._kept, self.note = list(self._objects.keys), list(self._objects.kept), self._objects.note
        for position, name in self._index.kept:
            self._kept.insert(position, name)
        if takes_frame(signature) and want.names:
            self.used = [self.used[index] for index in match_columns(self.used, want).indices]
        self.types = tuple(_number_type(schema.field(name).type) for name in self.used if name in nested)
        """Numpy's type of each column that the model gets."""
        self._is_flat = takes_frame(signature) or not (takes_raw(signature) or any(map(nested.get, self.used)))
        self._has_text = any(spec.type == TEXT for spec in signature.inputs)
        read = dict.fromkeys([*self.used, *self._kept, *self._index.restored])
        self._columns = [name for name in read if name not in self.constants and name not in self._index.range]
        if self._parquet is not None:
            with self._input_errors():
                check_not_encrypted(file, self._parquet, self._stored_columns())
            if want.columnar is None and looks_like_iceberg(self._parquet):  # Delta Lake has field ids too
                self.note = join_notes(ICEBERG_NOTE, self.note)
        self._decoded: tuple[int, list[Any]] = (0, [])  # the batches that were read last, and their first row
        self._later: Iterator[Any] | None = None  # those after them
        is_scanned = takes_frame(signature) and self._parquet is not None and self.count() > BATCH_ROWS
        self._samples: dict[int, Any] = dict.fromkeys(sample_indices(self.count()) if is_scanned else ())
        """A job's check reads these rows after the scan for types, and would decode all again."""

    def _open_parquet(self) -> tuple[Any, list[int]]:
        """The schema, and the rows of each group."""
        self._parquet = open_parquet(self._file)
        metadata = self._parquet.metadata
        return marked_schema(self._parquet), [metadata.row_group(at).num_rows for at in range(metadata.num_row_groups)]

    def _stored_columns(self) -> list[str]:
        """The file's own names of the columns that are read."""
        return self._columns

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

    def plan(self) -> Plan:
        if self._parquet is None or isinstance(self._file, io.BytesIO) or is_signed(self._file, self._parquet):
            return Plan()
        metadata, size = self._parquet.metadata, self._file.seek(0, io.SEEK_END)
        footer = size - metadata.serialized_size - 8
        with self._input_errors():
            offsets = [*(_start_of(metadata.row_group(group)) for group in range(metadata.num_row_groups)), footer]
        if any(one >= other for one, other in pairwise(offsets)):
            return Plan()
        return Plan(index=Index(self._starts, offsets, [(0, HEAD_BYTES), (footer, size)]))

    def schemas(self) -> tuple[Any, Any]:
        """Those of the model's columns, and of the kept ones."""
        import pyarrow

        field = self._schema.field
        return pyarrow.schema(map(field, self.used), self._metadata), pyarrow.schema(map(field, self._kept))

    def row_groups(self) -> Iterator[tuple[range, Iterator[Any]]]:
        """The rows of each group of a Parquet file, and the metadata of the column chunks that are
        read."""
        leaves, metadata = leaves_of(self._parquet, self._stored_columns()), self._parquet.metadata
        for number, rows in enumerate(pairwise(self._starts)):
            yield range(*rows), map(metadata.row_group(number).column, leaves)

    def null_counts(self) -> Counter[str]:
        """The missing values of each column, as far as the footer counts them."""
        counts: Counter[str] = Counter()
        for chunk in (chunk for _, group in self.row_groups() for chunk in group):
            counts[chunk.path_in_schema] += (chunk.statistics and chunk.statistics.null_count) or 0
        return counts

    def _batches(self, part: int) -> Iterator[Any]:
        """Those of this row group or record batch, and of all later ones."""
        for number in range(part, len(self._starts) - 1):
            if self._parquet is None:
                batch = self._batch(number).select(self._columns)
                batch.validate(full=True)  # its offsets may point anywhere
                yield batch
                continue
            yield from self._group_batches(number)

    def _group_batches(self, number: int) -> Iterator[Any]:
        """A kept INT96 column becomes microseconds where nanoseconds cannot hold it."""
        coarse, first = {}, 0
        for name in overflowing_columns(self._file, self._parquet, [number], self._columns):
            if name in self.used or self._schema.field(name).type.num_fields:
                raise InvalidArgument(
                    f"the column {name!r} has a time outside the years 1677 to 2262, which INT96 would turn into "
                    "another: write the file with spark.sql.parquet.outputTimestampType=TIMESTAMP_MICROS"
                )
            note = f"the kept column {name} has a time outside the years 1677 to 2262, so it loses any nanoseconds"
            self.note = self.note if note in self.note else join_notes(self.note, note)
            parquet = open_parquet(self._file, "us", self._parquet.metadata)
            coarse[name] = parquet.read_row_group(number, [name], use_threads=False)[name].combine_chunks()
        for batch in batches_of_group(self._parquet, number, self._columns, self.batch_rows):
            for name, column in coarse.items():
                batch = batch.set_column(batch.schema.get_field_index(name), name, column.slice(first, len(batch)))
            first += len(batch)
            yield batch

    def _table(self, first: int, last: int) -> Any:
        import pyarrow

        if last == first + 1 and (sample := self._samples.get(first)) is not None:
            return sample
        last = min(last, self.count(), first + max(1, CELLS_AT_ONCE // max(1, len(self._columns))))
        start, batches = self._decoded
        end, part = start + sum(map(len, batches)), bisect_right(self._starts, first) - 1
        later, self._later = self._later, None  # an error ends it
        if later is None or first < start or end < self._starts[part]:
            start, end, batches, later = self._starts[part], self._starts[part], [], self._batches(part)
        while True:
            while batches and start + len(batches[0]) <= first:
                start += len(batches.pop(0))
            if end >= last:
                break
            if (batch := next(later, None)) is None:
                raise InvalidArgument("the input has fewer rows than it declares")
            batches.append(batch)
            end += len(batch)
        self._decoded, self._later = (start, batches), later
        table = pyarrow.Table.from_batches(in_one_unit(batches)).slice(first - start, last - first)
        for name, value in self.constants.items():
            table = table.append_column(name, pyarrow.repeat(value, len(table)))
        for name, numbers in self._index.range.items():
            table = table.append_column(name, pyarrow.array(numbers[first:last], pyarrow.int64()))
        for row, sample in self._samples.items():
            if sample is None and first <= row < last:
                with suppress(pyarrow.ArrowNotImplementedError):  # the row is decoded again then
                    self._samples[row] = table.slice(row - first, 1).take([0])  # a slice would keep its batch
        return table

    def read_arrow(self, first: int, last: int, budget: Budget) -> Chunk:
        if not self._is_flat:
            return self.read(first, last, budget)
        with self._input_errors():
            table = self._table(first, last)
            index = self._index.of(table)
        used = self.convert(self.rezone_used(table.select(self.used)).replace_schema_metadata(self._metadata))
        return Chunk(range(first, first + len(table)), ArrowRows(used, index=index), self._keep(table))

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        with self._input_errors():
            table = self._table(first, last)
            with python_times():
                rows = self.rezone_used(table.select(self.used)).to_pylist()
        found = [self._objects.to_row(_with_integers(row) if self._has_text else row) for row in rows]
        return Chunk(range(first, first + len(table)), found, self._keep(table))

    def _keep(self, table: Any) -> Any:
        return self.rezone_kept(table.select(self._kept)).replace_schema_metadata() if self._kept else None

    def close(self) -> None:
        self._later = None  # it refers to this reader, and the garbage collector seldom runs
        if self._parquet is not None:
            self._parquet.close()
        self._file.close()


def overflowing_columns(file: Any, parquet: Any, groups: Sequence[int], columns: Collection[str]) -> Iterator[str]:
    """pyarrow reads Spark's INT96 timestamps as nanoseconds, as pandas gives them to a model, and
    silently makes 1816 of the year 9999. `parquet` is the ParquetFile of `file`."""
    import pyarrow.parquet

    paths = [leaf.path for leaf in parquet.schema if leaf.physical_type == "INT96"]
    for name in (name for name in columns if any(f"{path}.".startswith(f"{name}.") for path in paths)):
        coarse = open_parquet(file, "us", parquet.metadata)
        kind = parquet.schema_arrow.field(name).type
        for batch in (batch for number in groups for batch in batches_of_group(coarse, number, [name])):
            try:
                batch.column(name).cast(kind, safe=True)
            except pyarrow.ArrowInvalid:
                yield name
                break


def _check_no_vector(schema: Any, want: ColumnSpec) -> None:
    """Raises InvalidArgument if the model's features can only be in a vector of Spark ML."""
    for field in (field for field in schema if field.type.num_fields == len(SPARK_VECTOR)):
        is_vector = tuple(part.name for part in field.type) == SPARK_VECTOR
        others = [name for name in schema.names if name != field.name]
        if is_vector and field.name not in (*want.keep, *want.drop) and not _has_features(others, want):
            raise InvalidArgument(
                f"the column {field.name!r} holds vectors of Spark ML, which are not read: convert it with "
                "pyspark.ml.functions.vector_to_array, or write the features as columns"
            )


def _has_features(names: Sequence[str], want: ColumnSpec) -> bool:
    return set(want.inputs) <= set(names) or has_expected_name(names, want) or want.is_one_text


def _number_type(kind: Any) -> str:
    """Numpy's name for an Arrow type of numbers, or of lists of them; "" for others."""
    import pyarrow as pa

    while pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind):
        kind = kind.value_type
    if pa.types.is_floating(kind):
        return f"float{kind.bit_width}"
    return str(kind) if pa.types.is_integer(kind) or pa.types.is_boolean(kind) else ""


def _with_integers(row: dict[str, object]) -> dict[str, object]:
    """pandas turns integers into floats if one is missing: as text, 3.0 is 3, and NaN is none."""
    floats = {name: cell for name, cell in row.items() if isinstance(cell, float) and not abs(cell) >= 2**53}
    return row | {
        name: int(cell) if cell.is_integer() else cell if cell == cell else None for name, cell in floats.items()
    }


def _start_of(group: Any) -> int:
    columns = map(group.column, range(group.num_columns))
    return min((one.dictionary_page_offset or one.data_page_offset for one in columns), default=0)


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
