# The partitions of pandas, Polars, Arrow and Ray: what goes to the model, and the frame that comes
# back.
#
# Rule 1: a library is recognized by its methods, and imported only if the partition is its own.
# Rule 2: kept columns are never converted. The type of an output column depends on its Arrow type
#         alone, never on whether it has missing values.
from __future__ import annotations

from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Any

import numpy as np
import pyarrow as pa

from idunno.base.errors import InvalidArgument
from idunno.client.serving.tables import check_names


class Partition:
    """An Arrow table or record batch. Subclasses are for the other libraries."""

    def __init__(self, frame: Any) -> None:
        self.frame = frame

    @property
    def names(self) -> list[Any]:
        return list(self.frame.column_names)

    def __len__(self) -> int:
        return len(self.frame)

    def select(self, names: Sequence[Any]) -> Any:
        """These columns, as a table that `predict` takes."""
        return self.frame.select(names)

    def cells(self, name: Any) -> Any:
        """One column, as a list or an array that `predict` takes."""
        return self.frame[name].to_pylist()

    def joined(self, kept: Sequence[Any], outputs: Any) -> Any:
        """The kept columns and the Arrow table `outputs`, as a frame like this one."""
        fields = [*map(self.frame.schema.field, kept), *outputs.schema]
        columns = [*map(self.frame.column, kept), *(column.combine_chunks() for column in outputs.columns)]
        return type(self.frame).from_arrays(columns, schema=pa.schema(fields))


class _Pandas(Partition):
    @property
    def names(self) -> list[Any]:
        return list(self.frame.columns)

    def select(self, names: Sequence[Any]) -> Any:
        return self.frame[list(names)]

    def cells(self, name: Any) -> Any:
        column = self.frame[name]
        return column.astype(object).where(column.notna(), None).to_list()

    def joined(self, kept: Sequence[Any], outputs: Any) -> Any:
        import pandas

        nullable = {
            pa.int64(): pandas.Int64Dtype(),
            pa.uint64(): pandas.UInt64Dtype(),
            pa.bool_(): pandas.BooleanDtype(),
        }
        found = outputs.to_pandas(types_mapper=nullable.get, use_threads=False)
        # By position, since an index may have duplicates.
        both = pandas.concat([self.select(kept).reset_index(drop=True), found], axis=1) if kept else found
        return both.set_axis(self.frame.index) if len(both) == len(self) else both


class _Polars(Partition):
    @property
    def names(self) -> list[Any]:
        return list(self.frame.columns)

    def select(self, names: Sequence[Any]) -> Any:
        return self.frame[list(names)]  # `select` would take a name such as "^a$" for a pattern

    def cells(self, name: Any) -> Any:
        return self.frame[name].to_list()

    def joined(self, kept: Sequence[Any], outputs: Any) -> Any:
        found = import_module("polars").from_arrow(outputs)
        return self.select(kept).hstack(found) if kept else found


class _PolarsColumn(_Polars):
    """What an expression gets: a struct of the inputs, or the only one. A struct comes back."""

    def __init__(self, series: Any) -> None:
        super().__init__(series.struct.unnest() if hasattr(series.dtype, "fields") else series.to_frame())
        self._name = series.name

    def joined(self, kept: Sequence[Any], outputs: Any) -> Any:
        return super().joined(kept, outputs).to_struct(self._name)


class _Arrays(Partition):
    """Ray's default batch: numpy arrays by name, whose first axis is the rows."""

    @property
    def names(self) -> list[Any]:
        return list(self.frame)

    def __len__(self) -> int:
        lengths = set(map(len, self.frame.values()))
        if len(lengths) > 1:
            raise InvalidArgument(f"the columns of the partition have different lengths: {sorted(lengths)}")
        return max(lengths, default=0)

    def select(self, names: Sequence[Any]) -> Any:
        return pa.table({name: _to_arrow(name, self.frame[name]) for name in names})

    def cells(self, name: Any) -> Any:
        return self.frame[name]

    def joined(self, kept: Sequence[Any], outputs: Any) -> Any:
        return {name: self.frame[name] for name in kept} | dict(
            zip(outputs.column_names, map(_to_numpy, outputs.columns), strict=True)
        )


def _to_arrow(name: str, values: Any) -> Any:
    try:
        return pa.array(values.tolist() if getattr(values, "ndim", 1) > 1 else values, from_pandas=True)
    except (pa.ArrowException, TypeError) as error:
        raise InvalidArgument(f"the column {name!r} cannot be sent ({error}): give it one type, or drop it") from None


def _to_numpy(column: Any) -> Any:
    """numpy has no missing integer or boolean, and would make floats of them."""
    if pa.types.is_integer(column.type) or pa.types.is_boolean(column.type):
        values = column.fill_null(pa.scalar(0).cast(column.type)).to_numpy()
        return np.ma.array(values, mask=column.is_null().to_numpy()) if column.null_count else values
    return column.to_numpy()


def partition_of(data: Any) -> Partition:
    """Raises InvalidArgument."""
    library = type(data).__module__.partition(".")[0]
    found: Partition
    if isinstance(data, (pa.Table, pa.RecordBatch)):
        found = Partition(data)
    elif isinstance(data, Mapping) and all(isinstance(one, (np.ndarray, list)) for one in data.values()):
        found = _Arrays(data)
    elif library == "polars" and hasattr(data, "shape"):
        found = _Polars(data) if hasattr(data, "get_columns") else _PolarsColumn(data)
    elif library not in ("dask", "pyspark") and hasattr(data, "iloc"):
        found = _Pandas(data if data.ndim == 2 else data.to_frame())
    else:
        raise InvalidArgument(
            f"a predictor takes one partition (of pandas, Polars or Arrow, or a dict of arrays), not {library}'s "
            f"{type(data).__name__}: pass it to map_partitions, map_batches or mapInArrow; see "
            "`idunno docs spark-dask-ray`"
        )
    check_names(found.names)
    return found
