# Reads what a stage has learnt, from its Parquet files.
#
# Rule 1: sizes are checked before anything is unpacked. A file whose footer lies meets the memory
#         limit of the sandbox.
from __future__ import annotations

from typing import Annotated, Any, Final, TypeAlias

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from idunno.plugins.runtimes.interface import InvalidArgument
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.sparkml.folder import Stage, parts

VALUES_MAX: Final = 1 << 25
"""Of a table, and of a vector or matrix with its zeros: 256 MiB, or two million nodes of trees."""
BYTES_MAX: Final = 1 << 29

Size: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=VALUES_MAX)]


class Vector(msgspec.Struct):
    """Without `indices`, it is dense."""

    values: list[float]
    size: Size | None = None
    indices: list[Size] | None = None

    def array(self) -> Array:
        if self.indices is None:
            return np.array(self.values)
        dense = np.zeros(self.size or 0)
        dense[self.indices] = self.values
        return dense


class Matrix(msgspec.Struct, rename="camel"):
    """Column by column, or row by row if it is transposed. Without `row_indices`, it is dense."""

    num_rows: Size
    num_cols: Size
    values: list[float]
    is_transposed: bool
    col_ptrs: list[Size] | None = None
    row_indices: list[Size] | None = None

    def array(self) -> Array:
        if self.num_rows * self.num_cols > VALUES_MAX or max(self.col_ptrs or [0]) > len(self.values):
            raise ValueError(f"a matrix has more than {VALUES_MAX:,} values, or lacks some")
        shape = (self.num_rows, self.num_cols) if self.is_transposed else (self.num_cols, self.num_rows)
        if self.row_indices is None:
            dense = np.array(self.values).reshape(shape)
        else:
            dense, starts = np.zeros(shape), np.array(self.col_ptrs or [], int)
            dense[np.arange(shape[0]).repeat(np.diff(starts)), self.row_indices] = self.values
        return dense if self.is_transposed else dense.T


def table(stage: Stage, name: str = "data") -> Any:
    """The rows of all part files. Raises InvalidArgument."""
    try:
        files = [pq.ParquetFile(path) for path in parts(stage.path / name)]
        groups = [file.metadata.row_group(at) for file in files for at in range(file.num_row_groups)]
        values = sum(group.column(at).num_values for group in groups for at in range(group.num_columns))
        if values > VALUES_MAX or sum(group.total_byte_size for group in groups) > BYTES_MAX:
            raise InvalidArgument(
                f"{stage} has more than {VALUES_MAX:,} values or {BYTES_MAX >> 20} MiB: train a smaller model"
            )
        if not values:
            raise stage.damaged(f"{name}/ has no rows")
        return pa.concat_tables(file.read(use_threads=False) for file in files)
    except (pa.ArrowException, OSError) as error:
        raise stage.damaged(f"{name}/: {error}") from None


def learnt(stage: Stage, **types: Any) -> list[Any]:
    """These fields of a table with one row. Raises InvalidArgument."""
    return fields(stage, table(stage), types)


def fields(stage: Stage, rows: Any, types: dict[str, Any]) -> list[Any]:
    if len(rows) != 1:
        raise stage.damaged(f"data/ has {len(rows):,} rows, not one")
    return [msgspec.convert(rows[name][0].as_py(), type_) for name, type_ in types.items()]


def vectors(stage: Stage, *names: str) -> list[Array]:
    """Of one length. Raises InvalidArgument."""
    found = [one.array() for one in learnt(stage, **dict.fromkeys(names, Vector))]
    if len(set(map(len, found))) > 1:
        raise stage.damaged("its vectors differ in length")
    return found
