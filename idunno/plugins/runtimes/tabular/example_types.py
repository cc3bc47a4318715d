"""Gives custom steps their rows in the library and the types of the deployed object's example.

The walk knows what the libraries' own steps need. Any other code may depend on any type.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from typing import Any

import numpy as np

from idunno.plugins.runtimes.interface import DATETIME, JSON, Column, Predictor, TensorSpec, objects
from idunno.plugins.runtimes.tabular.columns import Use
from idunno.plugins.runtimes.tabular.walk import Walk


def is_opaque(walk: Walk, saved: objects.SavedObject) -> bool:
    """Whether the walk has not found all that the model needs of its rows."""
    dates = {column.name for column in saved.columns if column.type == DATETIME}
    if walk.width is None or saved.container == "scipy":
        return True
    opaque = Use.UNKNOWN | Use.FUNCTION
    return any(column.use & opaque or (name in dates and column.use) for name, column in walk.columns.items())


def like_example(saved: objects.SavedObject, call: Callable[..., Any]) -> Predictor:
    """`call` takes what the example was."""
    predict = partial(_call_converted, call, saved)
    if saved.form == "array":
        spec = TensorSpec("input", "float64", (None, *saved.shape), 0)
        return Predictor(predict, "array" if saved.shape else "frame", [spec])  # single numbers come as a column
    if saved.form != "frame":
        return Predictor(predict, saved.form)
    names = tuple(column.name for column in saved.columns if isinstance(column.name, str))
    schema = [Column(column.name, column.type) for column in saved.columns if column.type]
    return Predictor(predict, "frame", [TensorSpec("table", JSON, (None,), 0, "columns", names)], schema=schema)


def _call_converted(call: Callable[..., Any], saved: objects.SavedObject, batch: Any, /, **params: Any) -> Any:
    return call(_table(batch, saved) if saved.form == "frame" else _sequence(batch, saved), **params)


def _sequence(batch: Any, saved: objects.SavedObject) -> Any:
    if saved.form == "array":
        batch = _numbers(np.asarray(batch).reshape(-1, *saved.shape), saved.dtype)
    if saved.container == "pandas":
        import pandas

        return pandas.Series(batch)
    if saved.container == "polars":
        import polars

        return polars.Series(batch)
    if saved.container == "scipy":
        return import_module("scipy.sparse").csr_matrix(batch)
    if saved.container == "numpy":
        return batch if saved.form == "array" else np.array(batch, saved.dtype)
    return batch.tolist() if saved.form == "array" else batch


def _table(frame: Any, saved: objects.SavedObject) -> Any:
    if frame.shape[1] != len(saved.columns):
        raise ValueError(f"the rows have {frame.shape[1]} columns, but the model takes {len(saved.columns)}")
    frame = frame.set_axis([column.name for column in saved.columns], axis=1)
    if saved.container == "polars":
        return _polars(frame, saved.columns)
    if saved.container != "pandas":
        rows = frame.to_numpy(object)
        return rows.tolist() if saved.container == "list" else rows
    for column, dtype in zip(saved.columns, list(frame.dtypes), strict=True):
        if column.levels or str(dtype) != column.dtype:
            frame[column.name] = _pandas(frame[column.name], column)
    return frame


def _pandas(cells: Any, column: objects.ExampleColumn) -> Any:
    import pandas

    if column.levels:
        codes = pandas.Index(column.levels).get_indexer(cells.astype(object))
        return pandas.Categorical.from_codes(codes, list(column.levels), ordered=column.ordered)
    if column.dtype == objects.DATE:
        return pandas.to_datetime(cells).dt.date
    dtype = pandas.api.types.pandas_dtype(column.dtype)
    if column.type == DATETIME:
        cells, zone = pandas.to_datetime(cells), getattr(getattr(dtype, "pyarrow_dtype", dtype), "tz", None)
        cells = cells.dt.tz_localize(zone) if cells.dt.tz is None else cells.dt.tz_convert(zone)
    if isinstance(dtype, np.dtype) and dtype.kind in "biu":
        return cells if cells.hasnans else _numbers(cells.to_numpy(), column.dtype)
    return cells.astype(dtype)


def _numbers(array: Any, dtype: str) -> Any:
    """Numbers that the example's integers cannot hold keep their type, and so their value."""
    with np.errstate(invalid="ignore", over="ignore"):
        converted = array.astype(dtype)
    return converted if converted.dtype.kind == "f" or np.array_equal(converted, array) else array


def _polars(frame: Any, columns: Sequence[objects.ExampleColumn]) -> Any:
    import polars

    casts = {}
    for column in columns:
        if column.dtype.startswith(("datetime64", "timedelta64")):
            frame[column.name] = _pandas(frame[column.name], column)
        elif column.dtype:
            casts[column.name] = polars.Enum(column.levels) if column.levels else getattr(polars, column.dtype)
    return polars.from_pandas(frame).cast(casts)
