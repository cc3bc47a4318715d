# Tables that Python programs have in memory, those of pandas, polars and
# pyarrow, as rows for a job.
#
# Rule 1: the libraries are recognized by their methods. Only pyarrow is imported, to write Arrow.
# Rule 2: as JSON, a cell becomes what it would be in a file: a missing one is null, a date is text.
from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import IO, Any, Final

import msgspec

from idunno.base.errors import InvalidArgument

ROWS_AT_ONCE: Final = 10_000
"""The rows that are held as Python objects at once, so that memory does not grow with the table."""
EXACT_MAX: Final = 2**53
"""A float represents integers exactly up to here."""
_NARROW: Final = frozenset(("float32", "float16", "float", "halffloat"))
"""The names that numpy, pandas, Polars and Arrow have for floats of less than 64 bits."""
_SIMPLE: Final = {int, float, str, bool, type(None)}


@dataclass(frozen=True, slots=True)
class MemoryTable:
    names: list[str] | None  # None: the columns have only positions
    columns: list[Any]  # pandas' or polars' Series, pyarrow's or numpy's arrays
    source: Any = None  # the library's own table

    def to_arrow(self) -> Any | None:
        """The table without its index; None if Arrow cannot hold each column as it is."""
        import pyarrow as pa

        source = self.source
        try:
            if hasattr(source, "iloc"):
                table = pa.Table.from_pandas(source.set_axis(self.names, axis=1), preserve_index=False, nthreads=1)
                return table if all(map(_is_faithful, self.columns, table.schema.types)) else None
            if hasattr(source, "get_columns"):  # polars would export the addresses of objects
                return None if any(str(kind) == "Object" for kind in source.dtypes) else source.to_arrow()
            return pa.table(self.columns, names=self.names)
        except (pa.ArrowException, TypeError, ValueError, OverflowError):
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


def is_table(value: Any) -> bool:
    """Whether it is one of pandas, polars or pyarrow."""
    return any(hasattr(value, name) for name in ("iloc", "get_columns", "column_names")) and hasattr(value, "columns")


def table_of(value: Any) -> MemoryTable | None:
    """`value` as a table if it is one of pandas, polars or pyarrow. Raises InvalidArgument."""
    if hasattr(value, "iloc") and hasattr(value, "columns"):  # pandas
        labels = list(value.columns)
        names = None if labels == list(range(len(labels))) else [str(label) for label in labels]
        columns = [value.iloc[:, place] for place in range(len(labels))]
    elif hasattr(value, "get_columns"):  # polars
        names, columns = list(value.columns), value.get_columns()
    elif hasattr(value, "column_names") and hasattr(value, "columns"):  # pyarrow
        names, columns = list(value.column_names), value.columns
    else:
        return None
    return checked_table(names, columns, value)


def _is_faithful(column: Any, kind: Any) -> bool:
    """Whether Arrow's type gives the cells of a pandas column back. It makes one type of mixed
    objects: dicts get each other's keys, and strings among bytes become bytes."""
    import pyarrow as pa

    if isinstance(kind.value_type if pa.types.is_dictionary(kind) else kind, pa.BaseExtensionType):
        return False
    if column.dtype != object or pa.types.is_string(kind) or pa.types.is_large_string(kind):
        return True
    return "struct<" not in str(kind) and len(set(map(type, column.dropna()))) <= 1


def write_arrow(file: IO[bytes], table: Any) -> None:
    """Write an Arrow IPC file, in batches that a task can read by themselves."""
    import pyarrow.ipc

    settings = pyarrow.ipc.IpcWriteOptions(unify_dictionaries=True)
    with pyarrow.ipc.new_file(file, table.schema, options=settings) as writer:
        writer.write_table(table, max_chunksize=ROWS_AT_ONCE)


def checked_table(names: list[str] | None, columns: Sequence[Any], source: Any = None) -> MemoryTable:
    """Raises InvalidArgument if there are no rows, or if two columns have the same name."""
    if not columns or not len(columns[0]):
        raise InvalidArgument("the table is empty: give at least one row")
    check_names(names or ())
    return MemoryTable(names, list(columns), source)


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
