"""Gives a model its columns as they were in training, whatever format they came in."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface import TEXT, RowsRejected, TensorSpec, Training, model_toml, type_name
from idunno.plugins.runtimes.interface.arrays import Origin
from idunno.plugins.runtimes.interface.loading import Frame, by_column
from idunno.plugins.runtimes.tabular.categories import Categories
from idunno.plugins.runtimes.tabular.columns import Name, TrainedColumn, Use, is_missing

_NARROW: Final = frozenset(("float16", "float32"))
"""Without one of these, the libraries compute in float64 whatever the other types are."""
_NUMBERS: Final = frozenset(model_toml.TYPES) - {TEXT}


class Restorer:
    """`has_types`: whether the types of numbers matter. A typed input then keeps its own, and any
    other gets those of the training. `order`: all columns, if the dropped ones must be present."""

    def __init__(self, columns: Mapping[Name, TrainedColumn], *, has_types: bool, order: Sequence[Name] = ()) -> None:
        self.columns, self._has_types, self._order = columns, has_types, dict.fromkeys(order)
        self.categories = {
            name: Categories(name, column)
            for name, column in columns.items()
            if column.categories or column.markers or Use.CATEGORY in column.use
        }
        self.float32 = {name for name, column in columns.items() if column.is_float32 and has_types}
        self._numbers = [name for name, column in columns.items() if column.use == Use.NUMBER and not column.markers]
        self._is_positional = bool(columns) and all(isinstance(name, int) for name in columns)

    @property
    def training(self) -> Training:
        precision = "float32" if self.float32 else "float64" if self._has_types else ""
        categories = tuple(name for name, column in self.columns.items() if column.needs_cells)
        return Training(categories, precision, len(self.columns) if self._is_positional else 0)

    @property
    def has_categories(self) -> bool:
        return bool(self.categories)

    def __call__(self, specs: Sequence[TensorSpec], arrays: Mapping[str, Any], origin: Origin) -> Mapping[str, Any]:
        """The rows under the first input's name: a matrix of one type, or a Frame. Raises
        RowsRejected."""
        first, given = specs[0], arrays[specs[0].name]
        if len(specs) == 1 and first.row_shape and first.type != TEXT:
            return {first.name: self._matrix(first, given, origin)}
        columns = self._columns(specs, arrays)
        labels = self._labels(list(columns))
        for name, categories in self.categories.items():
            if (label := labels.get(name)) is not None:
                columns[label] = categories.restore(columns[label], is_text=origin.is_text)
        for name in self._numbers if isinstance(given, Frame) else ():
            if (label := labels.get(name)) is not None:
                columns[label] = _as_numbers(columns[label])
        for label, type_ in self._types(list(columns), origin).items():
            columns[label] = _cast(columns[label], type_)
        if columns.keys() < self._order.keys():  # pandas' `reindex` takes longer than a compiled model
            columns = dict.fromkeys(self._order, np.full(len(given), np.nan)) | columns
        return {first.name: Frame(columns, len(given), given.index if isinstance(given, Frame) else None)}

    def note(self, specs: Sequence[TensorSpec], arrays: Mapping[str, Any], origin: Origin, has_run: bool) -> str:
        """About categories that are new to the model."""
        columns, notes = self._columns(specs, arrays), []
        labels = self._labels(list(columns))
        for name, categories in self.categories.items():
            if (label := labels.get(name)) is not None and (not has_run or categories.had_new(columns[label])):
                try:
                    cells = categories.restore(columns[label], is_text=origin.is_text)
                except RowsRejected:  # these rows get errors, which say more
                    continue
                notes.append(categories.note(_cast(cells, "float32") if name in self.float32 else cells))
        return "; ".join(filter(None, notes))

    def _columns(self, specs: Sequence[TensorSpec], arrays: Mapping[str, Any]) -> dict[Name, Any]:
        columns = by_column(specs, arrays)
        if isinstance(arrays[specs[0].name], Frame):
            return dict(columns)
        return {name: columns[name] for spec in specs for name in spec.columns or (spec.name,)}

    def _labels(self, given: Sequence[Name]) -> dict[Name, Name]:
        """The label of each of the model's columns among the given ones."""
        if self._is_positional:
            return dict(zip(self.columns, given, strict=True)) if len(given) == len(self.columns) else {}
        return dict(zip(given, given, strict=True))

    def _matrix(self, spec: TensorSpec, matrix: Any, origin: Origin) -> Any:
        if not (self.float32 or origin.types) or matrix.dtype != np.float64 or matrix.ndim != 2:
            return matrix
        labels: Sequence[Name] = spec.columns if spec.columns and not self._is_positional else range(matrix.shape[1])
        types = self._types(labels, origin)
        if not types:
            return matrix
        each = [types.get(label, "float64") for label in labels]
        if len(set(each)) == 1 or isinstance(labels, range):
            return _cast(matrix, type_name(np.result_type(*set(each))))
        return Frame(dict(zip(labels, map(_cast, matrix.T, each), strict=True)), len(matrix))

    def _types(self, given: Sequence[Name], origin: Origin) -> dict[Name, str]:
        """The columns that need another type than the reader's."""
        if not origin.types:
            labels = self._labels(given) if self.float32 else {}
            return {labels[name]: "float32" for name in self.float32 if name in labels}
        if not self._has_types or _NARROW.isdisjoint(origin.types) or len(origin.types) not in (1, len(given)):
            return {}
        types = origin.types * (len(given) // len(origin.types))
        return {label: type_ for label, type_ in zip(given, types, strict=True) if type_ in _NUMBERS}


def _cast(cells: Any, type_: str) -> Any:
    """Other types than the readers' own are the input's, or those of model.toml."""
    if not isinstance(cells, np.ndarray) or type_name(cells.dtype) not in ("float64", "int64"):
        return cells
    target = np.dtype(type_)
    if target.kind != "f" and (target.itemsize > 2 or np.isnan(cells).any()):
        target = np.promote_types(target, np.float32)  # it mixes with other columns as the integers would
        target = cells.dtype if target.itemsize > 4 else target
    with np.errstate(over="ignore"):  # the library rejects infinity
        return cells.astype(target, copy=False)


def _as_numbers(cells: Any) -> Any:
    """Imputers reject booleans, and boosters the objects that they become beside a null."""
    if isinstance(cells, np.ndarray) and cells.dtype.kind == "b":
        return cells.astype(float)
    if isinstance(cells, np.ndarray) and cells.dtype.kind == "O":
        given = cells.tolist()
        if all(is_missing(cell) or isinstance(cell, int | float) for cell in given):
            return np.array([np.nan if is_missing(cell) else cell for cell in given], float)
    return cells
