"""The tables of pandas, Polars, Arrow and Ray in memory: as input, and joined with their outputs.

A library is recognized by its methods, and imported only if a table is its own. As JSON, a cell
becomes what it would be in a file: a missing one is null, a date is text. Kept columns are never
converted, and an output's type depends on its Arrow type alone, never on its missing values.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from importlib import import_module
from typing import IO, TYPE_CHECKING, Any, Final

import msgspec

from idunno.base.errors import InvalidArgument

if TYPE_CHECKING:
    import pyarrow as pa

ROWS_AT_ONCE: Final = 10_000
"""The rows that are held as Python objects at once, so that memory does not grow with the table."""
EXACT_MAX: Final = 2**53
"""A float represents integers exactly up to here."""
_NARROW: Final = frozenset(("float32", "float16", "float", "halffloat"))
"""The names that numpy, pandas, Polars and Arrow have for floats of less than 64 bits."""
_SIMPLE: Final = {int, float, str, bool, type(None)}


class MemoryTable:
    """An Arrow table or record batch. Subclasses are for the other libraries.

    `labels` are the library's keys of the columns. `names` are those as strings, or None if the
    columns have only positions. Raises InvalidArgument if two are equal.
    """

    def __init__(self, frame: Any, labels: Iterable[Any]) -> None:
        self.frame, self.labels = frame, list(labels)
        self.names = None if self.labels == list(range(len(self.labels))) else list(map(str, self.labels))
        check_names(self.names or ())

    def __len__(self) -> int:
        return len(self.frame)

    @cached_property
    def columns(self) -> list[Any]:
        """The library's own arrays or Series. Raises InvalidArgument if they have no cells."""
        columns = self.frame.get_columns() if isinstance(self, _Polars) else [self.frame[one] for one in self.labels]
        if not columns or not len(columns[0]):
            raise InvalidArgument("the table is empty: give at least one row")
        return columns

    def select(self, labels: Sequence[Any]) -> Any:
        """These columns, as a table that `predict` takes."""
        return self.frame.select(labels)

    def cells(self, label: Any) -> Any:
        """One column, as a list or an array that `predict` takes."""
        return cells_of(self.frame[label], 0, len(self), as_whole=False)

    def joined(self, kept: Sequence[Any], outputs: pa.Table) -> Any:
        """The kept columns and the outputs, as a frame like this one."""
        import pyarrow as pa

        fields = [*map(self.frame.schema.field, kept), *outputs.schema]
        columns = [*map(self.frame.column, kept), *(column.combine_chunks() for column in outputs.columns)]
        return type(self.frame).from_arrays(columns, schema=pa.schema(fields))

    def to_arrow(self, *, with_index: bool = False) -> pa.Table | None:
        """None if Arrow cannot hold each column as it is. `with_index`: with that of pandas, unless
        it is integers without a name."""
        import pyarrow as pa

        frame = self.frame
        try:
            if isinstance(self, _Pandas):
                table = pa.Table.from_pandas(frame.set_axis(self.names, axis=1), preserve_index=False, nthreads=1)
                if not all(map(_is_faithful, self.columns, table.schema.types, strict=True)):
                    return None
                is_plain = frame.index.names == [None] and frame.index.dtype.kind == "i"
                return table if is_plain or not with_index else _with_index(table, frame.index)
            if isinstance(self, _Polars):  # it would export the addresses of objects
                return None if any(str(kind) == "Object" for kind in frame.dtypes) else frame.to_arrow()
            return pa.table(self.columns, names=self.names)
        except pa.ArrowException, TypeError, ValueError, OverflowError:
            return None

    def loses_precision(self, precision: str) -> bool:
        """Whether a model that reads JSON in this `Training.precision` needs the columns' types."""
        types = (str(column.dtype if hasattr(column, "dtype") else column.type).lower() for column in self.columns)
        return precision == "float32" or (bool(precision) and not _NARROW.isdisjoint(types))

    def numbers(self) -> Any | None:
        """All columns as one array of rows; None if some are not numbers."""
        import numpy  # imported here, because a program that has tables has loaded it already

        arrays = [numpy.asarray(column) for column in self.columns]
        return numpy.stack(arrays, axis=1) if all(one.dtype.kind in "biuf" for one in arrays) else None

    def write(self, file: IO[bytes], *, for_text: bool) -> None:
        """Write the rows as JSON lines: objects by name, or lists.

        `for_text`: the model takes text. Then columns of floats that hold only whole numbers are
        written as whole numbers, because pandas has only floats for them where a cell is missing.
        """
        whole = [for_text and is_whole(column) for column in self.columns]
        for start in range(0, len(self.columns[0]), ROWS_AT_ONCE):
            end = start + ROWS_AT_ONCE
            cells = [
                cells_of(column, start, end, as_whole) for column, as_whole in zip(self.columns, whole, strict=True)
            ]
            for row in zip(*cells, strict=True):
                write_line(file, row if self.names is None else dict(zip(self.names, row, strict=True)))


class _Pandas(MemoryTable):
    """A DataFrame of pandas. Its outputs get its index."""

    def select(self, labels: Sequence[Any]) -> Any:
        return self.frame[list(labels)]

    def cells(self, label: Any) -> Any:
        column = self.frame[label]
        return column.astype(object).where(column.notna(), None).to_list()

    def joined(self, kept: Sequence[Any], outputs: pa.Table) -> Any:
        import pandas
        import pyarrow as pa

        nullable = {
            pa.int64(): pandas.Int64Dtype(),
            pa.uint64(): pandas.UInt64Dtype(),
            pa.bool_(): pandas.BooleanDtype(),
        }
        found = outputs.to_pandas(types_mapper=nullable.get, use_threads=False)
        # By position, since an index may have duplicates.
        both = pandas.concat([self.select(kept).reset_index(drop=True), found], axis=1) if kept else found
        return both.set_axis(self.frame.index) if len(both) == len(self) else both


class _Polars(MemoryTable):
    """A DataFrame of Polars."""

    def select(self, labels: Sequence[Any]) -> Any:
        return self.frame[list(labels)]  # `select` would take a name such as "^a$" for a pattern

    def joined(self, kept: Sequence[Any], outputs: pa.Table) -> Any:
        found = import_module("polars").from_arrow(outputs)
        return self.select(kept).hstack(found) if kept else found


class _PolarsColumn(_Polars):
    """What an expression gets: a struct of the inputs, or the only one. A struct comes back."""

    def __init__(self, series: Any) -> None:
        frame = series.struct.unnest() if hasattr(series.dtype, "fields") else series.to_frame()
        super().__init__(frame, frame.columns)
        self._name = series.name

    def joined(self, kept: Sequence[Any], outputs: pa.Table) -> Any:
        return super().joined(kept, outputs).to_struct(self._name)


class ArrayTable(MemoryTable):
    """Arrays by name, whose first axis is the rows, such as Ray's default batch."""

    def __len__(self) -> int:
        lengths = set(map(len, self.frame.values()))
        if len(lengths) > 1:
            raise InvalidArgument(f"the columns of the partition have different lengths: {sorted(lengths)}")
        return max(lengths, default=0)

    def select(self, labels: Sequence[Any]) -> Any:
        import pyarrow as pa

        columns = {}
        for label in labels:
            cells = self.frame[label]
            try:
                columns[label] = pa.array(cells.tolist() if getattr(cells, "ndim", 1) > 1 else cells, from_pandas=True)
            except (pa.ArrowException, TypeError) as error:
                why = f"the column {label!r} cannot be sent ({error}): give it one type, or drop it"
                raise InvalidArgument(why) from None
        return pa.table(columns)

    def cells(self, label: Any) -> Any:
        return self.frame[label]

    def joined(self, kept: Sequence[Any], outputs: pa.Table) -> Any:
        return {name: self.frame[name] for name in kept} | dict(
            zip(outputs.column_names, map(_to_numpy, outputs.columns), strict=True)
        )


def _to_numpy(column: pa.ChunkedArray) -> Any:
    """A column as an array, which masks missing integers and booleans: numpy would make floats."""
    import numpy as np
    import pyarrow as pa

    if pa.types.is_integer(column.type) or pa.types.is_boolean(column.type):
        values = column.fill_null(pa.scalar(0).cast(column.type)).to_numpy()
        return np.ma.array(values, mask=column.is_null().to_numpy()) if column.null_count else values
    return column.to_numpy()


def table_of(value: Any) -> MemoryTable | None:
    """`value` as a table if it is one of pandas, Polars or Arrow. Raises InvalidArgument."""
    if hasattr(value, "iloc") and hasattr(value, "columns"):
        return _Pandas(value, value.columns)
    if hasattr(value, "get_columns"):
        return _Polars(value, value.columns)
    is_arrow = hasattr(value, "column_names") and hasattr(value, "columns")
    return MemoryTable(value, value.column_names) if is_arrow else None


def partition_of(data: Any) -> MemoryTable:
    """An engine's partition: a table, a Series or a dict of arrays. Raises InvalidArgument."""
    import numpy as np

    library = type(data).__module__.partition(".")[0]
    if isinstance(data, Mapping) and all(isinstance(one, (np.ndarray, list)) for one in data.values()):
        return ArrayTable(data, data)
    if library not in ("dask", "pyspark"):
        if (table := table_of(data)) is not None:
            return table
        if hasattr(data, "to_frame"):
            return _PolarsColumn(data) if library == "polars" else partition_of(data.to_frame())
    raise InvalidArgument(
        f"a predictor takes one partition (of pandas, Polars or Arrow, or a dict of arrays), not {library}'s "
        f"{type(data).__name__}: pass it to map_partitions, map_batches or mapInArrow; see `idunno docs spark-dask-ray`"
    )


def _with_index(table: pa.Table, index: Any) -> pa.Table:
    """Its columns have the field names of an unnamed index, which no release gives to a model."""
    import pyarrow as pa

    levels = pa.Table.from_pandas(index.to_frame()[[]].rename_axis([None] * index.nlevels), preserve_index=True)
    described, own = levels.schema.pandas_metadata, table.schema.pandas_metadata
    columns = [one | {"name": name} for one, name in zip(described["columns"], index.names, strict=True)]
    own |= {"columns": own["columns"] + columns, "index_columns": levels.column_names}
    names = table.column_names + levels.column_names
    return pa.table(table.columns + levels.columns, names, metadata={"pandas": json.dumps(own)})


def _is_faithful(column: Any, kind: Any) -> bool:
    """Whether Arrow's type gives the cells of a pandas column back. It makes one type of mixed
    objects: dicts get each other's keys, and strings among bytes become bytes."""
    import pyarrow as pa

    if isinstance(kind.value_type if pa.types.is_dictionary(kind) else kind, pa.BaseExtensionType):
        return False
    if column.dtype != object or pa.types.is_string(kind) or pa.types.is_large_string(kind):
        return True
    return "struct<" not in str(kind) and len(set(map(type, column.dropna()))) <= 1


def write_arrow(file: IO[bytes], table: pa.Table) -> None:
    """Write an Arrow IPC file, in batches that a task can read by themselves."""
    import pyarrow.ipc

    settings = pyarrow.ipc.IpcWriteOptions(unify_dictionaries=True)
    with pyarrow.ipc.new_file(file, table.schema, options=settings) as writer:
        writer.write_table(table, max_chunksize=ROWS_AT_ONCE)


def check_names(names: Sequence[str]) -> None:
    """Raises InvalidArgument if two columns have the same name."""
    if len(set(names)) < len(names):
        twice = next(name for name in names if names.count(name) > 1)
        raise InvalidArgument(f"two columns of the table are named {twice!r}: rename one of them")


def write_line(file: IO[bytes], value: object) -> None:
    """Write `value` as one line of JSON. Raises InvalidArgument."""
    try:
        line = msgspec.json.encode(value) if _is_simple(value) else _FALLBACK_ENCODER.encode(value).encode()
    except (TypeError, ValueError, RecursionError, OverflowError) as error:
        raise InvalidArgument(f"the input cannot be written as JSON: {error}") from None
    file.write(line)
    file.write(b"\n")


def _is_simple(value: Any) -> bool:
    """Whether msgspec writes `value` as json does, which takes it a tenth of the time. It would
    write infinities as null, and bytes as text."""
    cells = value.values() if type(value) is dict else value if type(value) in (list, tuple) else (value,)
    kinds = set(map(type, cells))
    return kinds <= _SIMPLE and not (float in kinds and (math.inf in cells or -math.inf in cells))


def cells_of(column: Any, start: int, end: int, as_whole: bool) -> list[Any]:
    """The cells from `start` to `end`, with None for missing ones."""
    part = (column.iloc if hasattr(column, "iloc") else column)[start:end]
    listed = getattr(part, "to_pylist", None) or getattr(part, "to_list", None) or part.tolist
    cells = [None if isinstance(cell, float) and cell != cell else cell for cell in listed()]
    return [int(cell) if isinstance(cell, float) else cell for cell in cells] if as_whole else cells


def is_whole(column: Any) -> bool:
    """Whether a column of floats holds only whole numbers, and missing ones."""
    import numpy

    values = numpy.asarray(column)
    if values.dtype.kind != "f":
        return False
    known = values[~numpy.isnan(values)]
    return bool(numpy.all((known == numpy.trunc(known)) & (abs(known) <= EXACT_MAX)))


def _plain(value: Any) -> object:
    """What JSON has for a value of another type."""
    if type(value).__name__ in ("NAType", "NaTType"):  # pandas' missing values
        return None
    if hasattr(value, "tolist"):  # numpy's numbers and arrays, and tensors
        return value.tolist()
    if isinstance(value, Mapping):  # such as what a tokenizer of transformers gives
        return dict(value)
    if hasattr(value, "isoformat"):
        return str(value)
    if type(value).__name__ in ("Decimal", "UUID"):
        return str(value)
    raise TypeError(f"{type(value).__name__} is neither a number nor text")


_FALLBACK_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, default=_plain)
